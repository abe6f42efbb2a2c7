//! `PUBSUB`: who listens, as far as this core knows.

use gridkv_engine::command::{Spec, glob};
use gridkv_engine::reply::Reply;

use super::CoreMessages;
use super::topics::TopicKind;

impl CoreMessages {
    /// Answers a subcommand of `PUBSUB`.
    ///
    /// # Errors
    /// The text for the client; nothing was written.
    pub(crate) fn list(&self, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Result<(), &'static str> {
        let (topics, kind) = (self.topics(), TopicKind::of_command(spec.name));
        match (spec.last_name(), &args[2..]) {
            ("numpat", _) => out.integer(topics.names(TopicKind::Pattern).len() as i64),
            ("numsub" | "shardnumsub", channels) => {
                out.array(2 * channels.len());
                for channel in channels {
                    out.bulk(channel);
                    out.integer(topics.count(kind, channel) as i64);
                }
            }
            (_, [_, _, ..]) => return Err("ERR syntax error"),
            (_, pattern) => {
                let pattern = pattern.first().copied().unwrap_or(b"*");
                glob::check(pattern)?;
                let pattern = glob::GlobPattern::new(pattern);
                let channels: Vec<&[u8]> = topics.names(kind).filter(|channel| pattern.matches(channel)).collect();
                out.array(channels.len());
                channels.iter().for_each(|channel| out.bulk(channel));
            }
        }
        Ok(())
    }
}
