//! Starts a task for each search that another node has asked this core for, and gives its answer to the log.
//!
//! Not here: what is asked (`search`), and how it comes (`cluster/requests/searches.rs`).

use std::panic::AssertUnwindSafe;

use futures_lite::FutureExt;
use gridkv_net::budget::Reservation;

use super::search;
use crate::cores::{CoreRc, spawn_counted};
use crate::error::PANIC_REPLY;

#[cold]
pub(crate) fn attend(core: &CoreRc) {
    let next = || core.cluster_part.borrow_mut().as_mut()?.searches().take_question();
    while let Some((name, question)) = next() {
        drop(spawn_counted(core, async move |core| {
            let mut memory = Reservation::default();
            let answer = AssertUnwindSafe(search::answer_peer(core, &question, &mut memory)).catch_unwind().await;
            let answer = answer.unwrap_or_else(|_| {
                core.state.borrow_mut().metrics.panics += 1;
                Err(PANIC_REPLY.to_owned())
            });
            if let Some(part) = &mut *core.cluster_part.borrow_mut() {
                part.searches().on_answer(name, answer, memory);
                part.on_prepared(name.shard());
            }
            core.kick();
        }));
    }
}
