//! The settings that were removed. A person who names one gets an error, and stored ones are converted.
//!
//! | in a catalog or a backup | becomes |
//! |---|---|
//! | `ordered-pipelines` beside `pipeline-order` | nothing: it only repeats that value |
//! | `ordered-pipelines` alone | `pipeline-order`: `yes` is `on`, and `no` is `off` |
//! | `split-commands` | nothing, so those commands are atomic |
//!
//! Not here: where the errors are shown (`config/hints.rs`).

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

const ORDER: &str = "pipeline-order";
const ORDER_SWITCH: &str = "ordered-pipelines";
const SPLIT: &str = "split-commands";

macro_rules! removed {
    ($instead:literal) => {
        concat!("0.2.0 has removed this setting: ", $instead, ". See \"Removed names\" in CHANGELOG.md")
    };
}

/// Each name, with what to do instead.
const RETIRED: [(&str, &str); 3] = [
    ("change-log-entries", removed!("leave it out, because it had no effect")),
    (ORDER_SWITCH, removed!("leave it out, or give `pipeline_order` the value `on` for yes or `off` for no")),
    (SPLIT, removed!("leave it out; if it was on, `loose` in `together` runs those commands in parts")),
];

/// What to do instead, if a release had a setting of this name. Case does not matter, and `_` equals `-`.
pub fn retired(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    RETIRED.iter().find(|(known, _)| *known == name).map(|(_, advice)| *advice)
}

/// The error of a command for such a name. An empty answer would hide the removal from a tool that watches it.
pub(crate) fn refuse_retired(name: &[u8]) -> Result<(), String> {
    let name = String::from_utf8_lossy(name);
    retired(&name).map_or(Ok(()), |advice| Err(format!("ERR there is no setting '{name}'; {advice}")))
}

/// The settings of a catalog or of one change to it. `None` removes a setting.
type StoredSettings = BTreeMap<String, Option<String>>;

fn order_for(switch: &[u8]) -> &'static str {
    if switch == b"yes" { "on" } else { "off" }
}

/// Reads the settings of a catalog, from a file or from a peer.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<StoredSettings, D::Error> {
    let mut settings = StoredSettings::deserialize(from)?;
    settings.remove(SPLIT);
    if let Some(switch) = settings.remove(ORDER_SWITCH) {
        settings.entry(ORDER.to_owned()).or_insert(switch.map(|switch| order_for(switch.as_bytes()).to_owned()));
    }
    Ok(settings)
}

/// Writes them with both names for the order, as 0.1.2 does. A peer of that release would otherwise keep an old value
/// of the second name, and follow it once the first is unset.
pub(crate) fn serialize<S: Serializer>(settings: &StoredSettings, to: S) -> Result<S::Ok, S::Error> {
    let mut settings = settings.clone();
    if let Some(order) = settings.get(ORDER) {
        let switch = order.as_deref().map(|order| if order == "on" { "yes" } else { "no" }.to_owned());
        settings.insert(ORDER_SWITCH.to_owned(), switch);
    }
    settings.serialize(to)
}

/// Converts the commands that make the users and settings of a backup.
pub fn convert_stored_commands(commands: &mut Vec<Vec<Vec<u8>>>) {
    let sets =
        |words: &[Vec<u8>], name: &str| matches!(words, [verb, _, it, _] if verb == b"CONFIG" && it == name.as_bytes());
    let has_order = commands.iter().any(|words| sets(words, ORDER));
    commands.retain(|words| !(sets(words, SPLIT) || has_order && sets(words, ORDER_SWITCH)));
    for words in commands.iter_mut().filter(|words| sets(words, ORDER_SWITCH)) {
        (words[2], words[3]) = (ORDER.into(), order_for(&words[3]).into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_stored_catalog_keeps_its_order_of_pipelines_and_no_retired_name() {
        for (stored, read) in [
            (json!({ ORDER_SWITCH: "yes" }), json!({ ORDER: "on" })),
            (json!({ ORDER_SWITCH: "no" }), json!({ ORDER: "off" })),
            (json!({ ORDER_SWITCH: null }), json!({ ORDER: null })),
            (json!({ ORDER_SWITCH: "no", ORDER: "auto" }), json!({ ORDER: "auto" })),
            (json!({ SPLIT: "yes", "timeout": "1" }), json!({ "timeout": "1" })),
        ] {
            assert_eq!(json!(deserialize(&stored).unwrap()), read, "{stored}");
        }
    }

    #[test]
    fn a_peer_of_the_last_release_gets_both_names_for_the_order() {
        for (order, switch) in [(json!("on"), json!("yes")), (json!("auto"), json!("no")), (Value::Null, Value::Null)] {
            let settings = deserialize(json!({ ORDER: order })).unwrap();
            let written = serialize(&settings, serde_json::value::Serializer).unwrap();
            assert_eq!(written, json!({ ORDER: order, ORDER_SWITCH: switch }));
            assert_eq!(deserialize(written).unwrap(), settings);
        }
    }

    #[test]
    fn the_commands_of_a_backup_name_no_retired_setting() {
        let commands = |text: &str| -> Vec<Vec<Vec<u8>>> {
            text.split(';').map(|line| line.split(' ').map(Vec::from).collect()).collect()
        };
        for (stored, sent) in [
            ("CONFIG SET ordered-pipelines yes", "CONFIG SET pipeline-order on"),
            ("CONFIG SET ordered-pipelines no;CONFIG SET pipeline-order auto", "CONFIG SET pipeline-order auto"),
            ("CONFIG SET split-commands yes;ACL SETUSER split-commands on", "ACL SETUSER split-commands on"),
        ] {
            let mut converted = commands(stored);
            convert_stored_commands(&mut converted);
            assert_eq!(converted, commands(sent), "{stored}");
        }
    }
}
