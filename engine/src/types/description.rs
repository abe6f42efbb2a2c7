//! What a type tells the rest of the product about itself. Each folder has one such constant, `DESCRIPTION`, and other
//! files ask the type's [`CollectionKind`].
//!
//! Not here: its number, name and shape (`kind.rs`), and its commands (its `ROWS`).

use crate::kind::CollectionKind;
use crate::rdb::ModuleForm;

/// A new type begins with [`TypeDescription::NEW`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct TypeDescription {
    /// What `OBJECT ENCODING` answers; `None` if that follows from shape and size.
    pub(crate) encoding: Option<&'static str>,
    /// The group in its rows, and the ACL category that they get by it; `None` unless it brings a category.
    pub(crate) group_and_category: Option<(&'static str, &'static str)>,
    /// The name and the version of the module that has it in Redis.
    pub(crate) module: Option<(&'static str, u32)>,
    /// Whether its elements are no public format. Readers of the change feed then get whole values.
    pub(crate) has_private_elements: bool,
    /// Its form in RDB files and in `DUMP`, if a module of Redis has it. Without one its elements are written under a
    /// code that only GridKV reads.
    pub(crate) rdb: Option<ModuleForm>,
}

impl TypeDescription {
    /// One of the types that Redis has without a module.
    pub(crate) const CLASSIC: TypeDescription = TypeDescription {
        encoding: None,
        group_and_category: None,
        module: None,
        has_private_elements: false,
        rdb: None,
    };

    /// A type that a module of Redis has, or none.
    pub(crate) const NEW: TypeDescription =
        TypeDescription { encoding: Some("raw"), has_private_elements: true, ..TypeDescription::CLASSIC };
}

macro_rules! with_their_descriptions {
    ($($(#[cfg($when:meta)])? $folder:ident $kind:ident $number:tt $name:tt $shape:tt $doc:tt)*) => {
        impl CollectionKind {
            #[inline]
            pub(crate) const fn description(self) -> &'static TypeDescription {
                match self { $($(#[cfg($when)])? Self::$kind => &super::$folder::DESCRIPTION),* }
            }
        }
    };
}
crate::kind::all_kinds!(with_their_descriptions);

#[doc(hidden)]
impl CollectionKind {
    /// The name and the version that `MODULE LIST` shows for it; `None` if Redis has it without a module.
    pub fn module(self) -> Option<(&'static str, u32)> {
        self.description().module
    }

    /// Whether its elements are no public format, so that readers of the change feed must get whole values.
    pub fn has_private_elements(self) -> bool {
        self.description().has_private_elements
    }
}
