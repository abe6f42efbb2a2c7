//! What core 0 remembers between the commands that treat the cluster as one server. Plain data.
//!
//! Not here: what is done with it (`commands/catalog/`).

use std::sync::Arc;

use super::catalog::CatalogCopy;
use crate::users::NodeUsers;

/// This node's part in the catalog.
#[derive(Default)]
pub(crate) struct HeldCatalog {
    /// What the cores follow, without the libraries; `None` while the node has its own.
    pub(crate) copy: Option<CatalogCopy>,
    /// The head of the copy that this process has saved; 0 for none.
    pub(crate) saved: u64,
    /// The users of the node's own settings. Set when its start has the catalog; until then nothing else follows it.
    pub(crate) own_users: Option<Arc<NodeUsers>>,
    /// Base and head of the log in the last map.
    pub(super) seen: Option<(u64, u64)>,
    pub(crate) is_following: bool,
    /// Whether a task that writes the files waits for its turn.
    pub(crate) is_saving: bool,
    pub(crate) own_change: Option<OwnChange>,
    /// A version of the users, and their digest.
    pub(crate) users_digest: (u64, u64),
}

/// The change of the catalog that this node has under way: the id of its record, and the client who has ordered it.
pub(crate) struct OwnChange {
    pub(crate) record: u64,
    pub(crate) client: u64,
    pub(crate) user: String,
}
