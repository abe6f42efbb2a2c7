//! The types of values. Each is a folder with its commands and their rows, and a collection also a line in `kind.rs`
//! and a description (`description.rs`).
//!
//! Not here: how elements are stored (`collection/`), Redis's encodings (`rdb/`), and commands on any key (`command/`).

mod description;
pub(crate) mod string;

pub(crate) use description::TypeDescription;

macro_rules! with_their_folders {
    ($($(#[cfg($when:meta)])? $folder:ident $kind:tt $number:tt $name:tt $shape:tt $doc:tt)*) => {
        $($(#[cfg($when)])? pub(crate) mod $folder;)*
    };
}
crate::kind::all_kinds!(with_their_folders);
