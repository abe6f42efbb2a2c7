//! What the faults of a run share: the nodes, their network, the random choices, and what is kept between faults.

use rand::rngs::SmallRng;

use super::disks::EarlierDirectories;
use super::findings::Findings;
use crate::servers::network::SplitNetwork;
use crate::servers::nodes::NodeProcesses;

/// Everything that a fault can use.
pub(super) struct Scene<'a> {
    pub(super) nodes: &'a mut NodeProcesses,
    /// Only if the schedule or the flags need one.
    pub(super) network: Option<&'a SplitNetwork>,
    pub(super) random: SmallRng,
    pub(super) directories: EarlierDirectories,
    /// The limit for faults that fill memory.
    pub(super) max_memory: u64,
    pub(super) findings: Findings,
}
