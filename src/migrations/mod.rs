//! All that a node does only because an earlier release has written its directory, or is its peer.

pub(crate) mod retired_settings;
