//! The transports that a node can choose from, by name.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use super::{Tcp, TransportFactory};

/// Most bytes in the name of a transport.
const MAX_NAME: usize = 32;

/// Transports by name. The default has those that are built in.
#[derive(Clone)]
pub struct TransportRegistry {
    factories: BTreeMap<&'static str, Arc<dyn TransportFactory>>,
    misnamed: Option<&'static str>,
}

// A node's configuration has these two traits, and holds a registry. Factories are only shared, as between threads.
impl UnwindSafe for TransportRegistry {}
impl RefUnwindSafe for TransportRegistry {}

impl Default for TransportRegistry {
    fn default() -> TransportRegistry {
        let mut registry = TransportRegistry { factories: BTreeMap::new(), misnamed: None };
        registry.register(Tcp::default());
        #[cfg(feature = "quic")]
        for quic in [super::Quic::default(), super::Quic::cubic()] {
            registry.register(quic);
        }
        registry
    }
}

impl TransportRegistry {
    /// Adds a transport, in place of one with the same name. Nothing takes the place of TCP: a node does not start
    /// if a transport has that name, or an invalid one.
    pub fn register(&mut self, factory: impl TransportFactory) {
        let name = factory.name();
        let is_word = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
        let is_free = name != Tcp::NAME || <dyn Any>::is::<Tcp>(&factory);
        if is_word && is_free && (1..=MAX_NAME).contains(&name.len()) {
            self.factories.insert(name, Arc::new(factory));
        } else {
            self.misnamed = Some(name);
        }
    }

    /// A name that could not be registered.
    #[doc(hidden)]
    pub fn misnamed(&self) -> Option<&'static str> {
        self.misnamed
    }

    /// The transport with this name.
    pub fn get(&self, name: &str) -> Option<&dyn TransportFactory> {
        self.factories.get(name).map(|factory| &**factory)
    }

    /// All names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.factories.keys().copied()
    }
}

impl fmt::Debug for TransportRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}
