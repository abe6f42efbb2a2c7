//! How a thread [posts](gridkv_engine::posts) a write, and when it must not.
//!
//! | the write waits for its core if | because |
//! |---|---|
//! | the core is shut | the core's other work knows nothing of posts |
//! | the core has a part of a run to do | another core may have shown its own part already |
//! | an earlier call of this thread may use the key, or a dropped call has not run | the write would overtake it |
//! | its result depends on a key that has no record and no copy, or has expired | only the owner knows the value |

use std::sync::Arc;

use gridkv_engine::hash::KeyHash;
use gridkv_engine::posts::{BoardLook, MOST_POSTED, PostBug, PostOutcome, PostedEntry};
use gridkv_net::mesh::CoreId;

use super::thread::{CachedCore, ThreadCache};
use crate::cluster::Level;
use crate::handle::writes::{KeyState, ShortWrite};
use crate::node::RunningNode;

/// The end of one try to post a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PostTry {
    /// With its result.
    Done(i64),
    Again,
    /// That core is behind with its lanes, which have so many bytes.
    Full(CoreId, usize),
    /// The owner must do it. With a copy of the key, the next such write could be posted.
    Waits {
        wants_copy: bool,
    },
}

const WAITS: PostTry = PostTry::Waits { wants_copy: false };

impl ThreadCache {
    /// This thread sends a core a call that may write a key, or any keys. The call must hold the result until it has
    /// run.
    #[inline]
    pub(super) fn on_call(&mut self, core: CoreId, hash: Option<KeyHash>) -> Arc<()> {
        self.cores[core.index()].posts.mark(hash)
    }

    /// Tries to post a write of an inner key.
    #[inline(always)]
    pub(super) fn post(&mut self, node: &RunningNode, key: &[u8], write: &ShortWrite<'_>) -> PostTry {
        let (hash, core) = self.locate(key);
        let CachedCore { table, bell, posts, .. } = &mut self.cores[core.index()];
        let (Some(board), Some(lane), Some(opening)) = (table.board(), posts.lane, posts.opening) else {
            return self.prepare_posts(node, core, write);
        };
        board.prefetch(hash);
        if board.opening() != Some(opening) {
            return self.prepare_posts(node, core, write);
        }
        let inbox = &node.topology.inboxes[core.index()];
        if bell.is_behind() && !board.has(PostBug::CallerIgnoresBell)
            || inbox.lanes.has_dropped()
            || posts.may_overtake(hash)
        {
            return PostTry::Waits { wants_copy: write.reads() };
        }
        let now = || node.topology.clock.now_ms();
        let (moment, found) = match write.reads().then(|| board.look(hash, key, &mut self.buffer)) {
            None => (board.moment(hash), KeyState::ABSENT),
            Some(BoardLook::Known(moment, value, expires_at)) if expires_at == 0 || now() < expires_at => {
                (Some(moment), KeyState { value, expires_at })
            }
            Some(BoardLook::Busy) => return PostTry::Again,
            Some(_) => return PostTry::Waits { wants_copy: true },
        };
        let (Some(moment), digits) = (moment, &mut itoa::Buffer::new()) else { return PostTry::Again };
        let Some((changed, result)) = write.on(found, now, digits) else { return WAITS };
        let (KeyState { value, expires_at }, note) = (changed.unwrap_or(found), write.call().note(changed.is_some()));
        let entry = PostedEntry { hash, key, value, expires_at, note };
        if entry.bytes() > MOST_POSTED {
            return WAITS;
        }
        match board.post(lane, &entry, (opening, moment)) {
            PostOutcome::Posted { wakes_owner } => {
                if wakes_owner {
                    inbox.signal.wake();
                }
                PostTry::Done(result)
            }
            PostOutcome::Raced => PostTry::Again,
            PostOutcome::Full => PostTry::Full(core, board.lane_bytes()),
            PostOutcome::Ungranted => PostTry::Waits { wants_copy: write.reads() },
        }
    }

    /// Gets a board and a lane, and asks for an opening or learns of a new one.
    #[inline(never)]
    fn prepare_posts(&mut self, node: &RunningNode, core: CoreId, write: &ShortWrite<'_>) -> PostTry {
        let (CachedCore { lease, posts, .. }, shared) = (&mut self.cores[core.index()], &self.shared);
        let is_alone = lease.serves(Level::All) && node.topology.inboxes[core.index()].gives_stamps();
        let Some(board) = is_alone.then(|| shared.want_board(core)).flatten() else { return WAITS };
        posts.lane = posts.lane.or_else(|| board.claim_lane(|bytes| shared.grant_all(bytes)));
        posts.opening = board.opening();
        self.keyspace = node.topology.owners.keyspace();
        match (posts.lane, posts.opening) {
            (Some(_), Some(_)) => PostTry::Again,
            // If all tasks sent calls now, the core would need another turn for them, and would hardly open again.
            (Some(_), None) if board.is_draining() => PostTry::Full(core, board.lane_bytes()),
            (Some(_), None) => {
                board.set_wanted(true);
                PostTry::Waits { wants_copy: write.reads() }
            }
            (None, _) => WAITS,
        }
    }
}
