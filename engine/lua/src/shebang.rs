//! Reads the first line of a source: `#!lua flags=…` of a script, `#!lua name=…` of a library.
//!
//! The body begins with the line's end, so errors have the line numbers of the whole source.

/// What a script or a function declares about itself. The host obeys the flags; this crate only reads them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags {
    /// True for every function. Redis has laxer rules for a script without a shebang.
    pub has_shebang: bool,
    /// It only reads.
    pub no_writes: bool,
    /// It may write when the memory is full.
    pub allow_oom: bool,
    /// It may run on a stale replica.
    pub allow_stale: bool,
    /// It must not run in a cluster.
    pub no_cluster: bool,
    /// It may use keys of several slots.
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    /// The flags that are set, as `FUNCTION LIST` names them.
    pub fn names(mut self) -> Vec<&'static str> {
        self.by_name().into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }

    /// The flags of a shebang that names none.
    pub(crate) fn declared() -> Self {
        Self { has_shebang: true, ..Self::default() }
    }

    pub(crate) fn named(&mut self, wanted: &str) -> Option<&mut bool> {
        self.by_name().into_iter().find_map(|(name, flag)| (name == wanted).then_some(flag))
    }

    fn by_name(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("no-writes", &mut self.no_writes),
            ("allow-oom", &mut self.allow_oom),
            ("allow-stale", &mut self.allow_stale),
            ("no-cluster", &mut self.no_cluster),
            ("allow-cross-slot-keys", &mut self.allow_cross_slot_keys),
        ]
    }
}

/// The flags and the body of a script.
pub(crate) fn of_script(source: &[u8]) -> Result<(ScriptFlags, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((ScriptFlags::default(), source));
    }
    let (words, body) = split(source).ok_or("ERR Invalid script shebang")?;
    if words[0] != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {}", words[0]));
    }
    let mut flags = ScriptFlags::declared();
    for word in &words[1..] {
        let names = word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for name in names.split_terminator(',') {
            *flags.named(name).ok_or_else(|| format!("ERR Unexpected flag in script shebang: {name}"))? = true;
        }
    }
    Ok((flags, body))
}

/// The name and the body of a library.
pub(crate) fn of_library(source: &[u8]) -> Result<(String, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let (words, body) = split(source).ok_or("ERR Invalid library metadata")?;
    let mut name = None;
    for word in &words[1..] {
        let Some((_, value)) = word.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name")) else {
            return Err(format!("ERR Invalid metadata value given: {word}"));
        };
        if name.replace(value).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    check_name(name).map_err(|text| format!("ERR {text}"))?;
    let engine = &words[0][2..];
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    Ok((name.to_owned(), body))
}

/// Libraries and functions have one rule for their names, and in Redis one message.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        );
    }
    Ok(())
}

/// The words of the first line without their quotes, and the rest. No valid word has a blank in it.
fn split(source: &[u8]) -> Option<(Vec<String>, &[u8])> {
    let (line, body) = source.split_at(memchr::memchr(b'\n', source)?);
    let unquoted = |word: &str| match word.find(['"', '\'']) {
        Some(at) => Some([&word[..at], word[at + 1..].strip_suffix(&word[at..=at])?].concat()),
        None => Some(word.to_owned()),
    };
    Some((String::from_utf8_lossy(line).split_ascii_whitespace().map(unquoted).collect::<Option<_>>()?, body))
}
