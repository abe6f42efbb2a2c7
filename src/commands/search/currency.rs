//! Keeps a node of a cluster from answering by definitions that it has missed a change of.
//!
//! A change is acknowledged without the nodes that are cut off or stand still. So a command counts only if its node has
//! exchanged a message with a quorum since it began, has then followed its newest catalog, and has found no change. A
//! query makes that exchange anyway, so it is checked afterwards, and repeated if need be. Any other command is rare,
//! and makes one first.
//!
//! Without a shared catalog, a node hears of definitions when its links come up, which may be later.
//!
//! Not here: how definitions reach a node (`commands/functions/keeping.rs`).

use std::time::Duration;

use super::SearchCall;
use crate::cluster::Level;
use crate::cluster::requests::level_of;
use crate::commands::Answered;
use crate::commands::catalog::follow;
use crate::commands::inquiries::on_first_core;
use crate::coordinate::layout;
use crate::cores::CoreRc;
use crate::cores::gather::ASK_ANOTHER;

const PATIENCE: Duration = Duration::from_secs(2);
const OUT_OF_TOUCH: &str = "TRYAGAIN this node does not reach a majority of the voters, and may have old definitions";

impl SearchCall<'_> {
    /// A client that accepts old values asks no other node.
    fn may_be_outdated(&self) -> bool {
        self.core.topology.flushes.is_shared() && level_of(self.caller.level) != Level::One
    }

    /// Follows the newest definitions. Call it after an exchange with a quorum.
    pub(super) async fn follow_definitions(&self) -> Answered {
        if !self.may_be_outdated() {
            return Ok(());
        }
        let follow = async |core: &CoreRc| follow::is_current(core, PATIENCE).await;
        if on_first_core(self.core, follow).await.ok_or(ASK_ANOTHER)? { Ok(()) } else { Err(OUT_OF_TOUCH.into()) }
    }

    /// The same with an exchange of its own.
    pub(super) async fn fetch_definitions(&self) -> Answered {
        if self.may_be_outdated() {
            layout::present(self.core).await?;
        }
        self.follow_definitions().await
    }
}
