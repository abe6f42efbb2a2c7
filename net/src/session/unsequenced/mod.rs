//! What a pipeline needs in a cluster if it has no [runs](super::runs): there is no sequencer, or the connection is
//! unordered, or its level has none. A session whose order is [`InRuns`](super::SessionOrder::InRuns) never enters
//! this.
//!
//! | file | decides |
//! |---|---|
//! | `held_keys` | in an unordered pipeline: which commands wait for their key while later ones go on |
//! | `one_by_one` | in an ordered one: which commands wait for all earlier replies |

mod held_keys;
mod one_by_one;
