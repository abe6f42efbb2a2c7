//! The settings of earlier releases.

pub(crate) mod retired_settings;
