//! The file of users, in Redis's format: a line `user <name> <rules>` for each, as `ACL LIST` shows them.
//! Lines that begin with `#` are comments. A pattern may be binary, and `ACL SAVE` writes its bytes as they are. So
//! the file is bytes, unless a byte order mark declares it to be text. A password must be UTF-8 in both cases.
//!
//! It is read as a whole: with any error in it, users stay as they are. Writing replaces it at once, so that a reader
//! or a crash never finds half a file. Both block, so cores leave them to a thread.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::Arc;

use gridkv_engine::command::rights::Rights;
use gridkv_engine::disk::{FileRole, replace_file};
use gridkv_net::text::{self, TextError, TextFile};

use crate::config::{Config, Secret, TlsMode};
use crate::error::ConfigError;
use crate::users::{DEFAULT_USER, NodeUsers, UserError, UserLogin, warn_of_surroundings};

/// Most bytes of a file.
const MOST_BYTES: u64 = 64 << 20;
/// Most memory for the users of a file. The operator writes it, so it does not depend on `maxmemory_clients`.
const MOST_MEMORY: usize = 1 << 30;
/// Most errors that one refusal lists.
const MOST_ERRORS: usize = 10;

/// The content of the file.
///
/// # Errors
/// Why it cannot be read, in Redis's words.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    text::read_bytes(path, MOST_BYTES)
        .map_err(|error| format!("Error loading ACLs, opening file '{}': {error}", path.display()))
}

/// The bytes of the rules in a file with this content.
fn rules_in(content: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
    if text::is_marked(content) {
        return Ok(TextFile::decode(content)?.as_str().as_bytes().to_vec().into());
    }
    text::refuse_zeros(content).map(|()| content.into())
}

/// Whether a rule has a password in an unknown encoding. `ACL SAVE` writes only hashes.
fn is_foreign_password(rule: &&[u8]) -> bool {
    matches!(rule, [b'>' | b'<', password @ ..] if str::from_utf8(password).is_err())
}

/// What a line has that its author may not see, or may take for syntax.
fn surprise(line: &[u8], words: &[&[u8]]) -> Option<&'static str> {
    let is_quoted = |word: &&[u8]| matches!(word, [b'"' | b'\'', ..] | [b'>' | b'~', b'"' | b'\'', ..]);
    text::oddity(line)
        .or_else(|| words.iter().any(is_quoted).then_some("quotes, which this file takes as plain characters"))
        .or_else(|| words.contains(&&b"#"[..]).then_some("a comment, which needs a line of its own"))
}

/// Writes the file.
///
/// # Errors
/// The system's. The old file is as it was.
pub(crate) fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    replace_file(path, text, FileRole::Operator)
}

impl NodeUsers {
    /// The users of a node that starts.
    ///
    /// # Errors
    /// What is wrong with the file.
    pub(crate) fn at_start(config: &Config) -> Result<NodeUsers, ConfigError> {
        let password = config.requirepass.as_ref().map(Secret::as_bytes);
        let users = NodeUsers::new(password);
        warn_of_surroundings(password);
        let Some(path) = &config.aclfile else { return Ok(users) };
        let wrong = |problem: String| ConfigError::new("aclfile", problem);
        let text =
            read(path).map_err(|problem| wrong(problem).with_hint("with `requirepass`, an empty file will do"))?;
        let loaded = users.loaded(path, &text, password).map_err(|problem| {
            wrong(problem).with_hint("each line is `user <name> <rules>`, as ACL LIST shows it; see docs/USERS.md")
        })?;
        if config.serves_clients() && !loaded.can_log_in(config.client_certificates() != TlsMode::Off) {
            let hint = "give `requirepass` for the first login as `default`, or describe a user in the file";
            return Err(wrong("nobody could log in: the file has no user who is on".to_owned()).with_hint(hint));
        }
        Ok(loaded)
    }

    /// The text of the file.
    pub(crate) fn to_file(&self) -> Vec<u8> {
        self.all().flat_map(|user| [&user.describe()[..], b"\n"].concat()).collect()
    }

    /// The users after the file `path` with that content was loaded. Users that were there before keep their
    /// connections. If the file does not name `default`, that user gets the password `requirepass`; without one it is
    /// off. So a forgotten line opens nothing.
    ///
    /// # Errors
    /// What is wrong in which line, without passwords.
    pub(crate) fn loaded(&self, path: &Path, text: &[u8], requirepass: Option<&[u8]>) -> Result<NodeUsers, String> {
        let mut next = self.described(path, text)?;
        if next.get(DEFAULT_USER.as_bytes()).is_none() {
            let login = UserLogin { enabled: requirepass.is_some(), ..UserLogin::default() };
            next.insert(DEFAULT_USER, login, Rights::all());
            if requirepass.is_some() {
                next.set_password(requirepass);
            }
        }
        self.keep_ids(&mut next);
        if let Some(password) = requirepass {
            let aclfile = path.display();
            if !next.need_login() {
                tracing::warn!(%aclfile, "`requirepass` protects nothing, because this file has `default` with `nopass`");
            } else if next.login(DEFAULT_USER.as_bytes(), password).is_none() {
                tracing::warn!(
                    %aclfile,
                    "the password of `requirepass` opens nothing, because this file describes the user `default`"
                );
            }
        }
        Ok(next)
    }

    /// The same for the users of a cluster. If the file does not name `default`, that user stays as it is: the
    /// `requirepass` of one node may be outdated or missing.
    pub(crate) fn loaded_for_cluster(&self, path: &Path, text: &[u8]) -> Result<NodeUsers, String> {
        let mut next = self.described(path, text)?;
        self.keep_ids(&mut next);
        if let Some(default) = self.by_name.get(DEFAULT_USER) {
            next.by_name.entry(DEFAULT_USER.into()).or_insert_with(|| default.clone());
        }
        Ok(next)
    }

    /// Only the users that the file describes, as the next version of these.
    fn described(&self, path: &Path, text: &[u8]) -> Result<NodeUsers, String> {
        let mut next = NodeUsers { version: self.version + 1, next_id: self.next_id, by_name: Default::default() };
        let (mut errors, mut warnings) = (Vec::new(), 0);
        let file = rules_in(text).map_err(|error| format!("{}: {error}; {}", path.display(), error.hint))?;
        for (number, line) in text::lines(&file) {
            if String::from_utf8_lossy(line).trim_start_matches(text::is_blank).bytes().next().is_none_or(|c| c == b'#')
            {
                continue;
            }
            let words: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
            let place = format!("{}:{number}", path.display());
            let errors_before = errors.len();
            match words[..] {
                _ if words.iter().skip(2).any(is_foreign_password) => {
                    errors.push(format!("{place}: A password must be UTF-8. "));
                }
                [keyword, name, ref rules @ ..] if keyword.eq_ignore_ascii_case(b"user") => {
                    if next.get(name).is_some() {
                        let name = String::from_utf8_lossy(name);
                        errors.push(format!("WARNING: Duplicate user '{name}' found on line {number}. "));
                        continue;
                    }
                    match next.with(name, rules, MOST_MEMORY) {
                        Ok(with) => next = NodeUsers { version: next.version, ..with },
                        Err(UserError::Rule(rule, why)) => {
                            errors.push(format!("{place}: Error in applying operation '{rule}': {why}. "));
                        }
                        Err(UserError::NoRoom(most)) => {
                            errors.push(format!("{place}: The users of a file may take {most} bytes of memory. "));
                        }
                        Err(error) => errors.push(format!("{place}: {error}. ")),
                    }
                }
                _ => errors.push(format!("{place} should start with user keyword followed by the username. ")),
            }
            match (surprise(line, &words), errors[errors_before..].first_mut()) {
                (Some(what), Some(error)) => *error += &format!("The line has {what}; retype it as plain UTF-8 text. "),
                (Some(what), None) if warnings < MOST_ERRORS => {
                    warnings += 1;
                    tracing::warn!("{place}: a name, password or pattern has {what}; remove that unless it is meant");
                }
                _ => {}
            }
            if errors.len() >= MOST_ERRORS {
                break;
            }
        }
        if !errors.is_empty() {
            let kept = "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";
            return Err(errors.concat() + kept);
        }
        Ok(next)
    }

    /// Gives users that were there before the ids that their sessions know.
    fn keep_ids(&self, next: &mut NodeUsers) {
        for (name, user) in &mut next.by_name {
            if let Some(known) = self.by_name.get(name) {
                let user = Arc::make_mut(user);
                let seen = gridkv_net::request::SessionUser {
                    id: known.seen.id,
                    name: name.clone(),
                    rights: user.seen.rights.clone(),
                };
                user.seen = Arc::new(seen);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::users::tests::set;

    fn load(users: &NodeUsers, text: &str, password: Option<&[u8]>) -> Result<NodeUsers, String> {
        users.loaded(Path::new("users.acl"), text.as_bytes(), password)
    }

    #[test]
    fn what_is_written_is_read_back() {
        let mut users = NodeUsers::new(Some(b"sesame"));
        for line in ["ann on >pw ~a* %R~b +@read -keys (+set ~c)", "bob nopass +llen &news"] {
            users = set(&users, line).unwrap();
        }
        let text = String::from_utf8(users.to_file()).unwrap();
        let read = load(&NodeUsers::new(None), &text, None).unwrap();
        assert_eq!(String::from_utf8(read.to_file()).unwrap(), text);
        assert!(read.login(b"default", b"sesame").is_some() && read.login(b"ann", b"pw").is_some());
    }

    #[test]
    fn a_binary_pattern_is_read_back_and_a_password_in_another_encoding_is_refused() {
        let read = |bytes: &[u8]| NodeUsers::new(None).loaded(Path::new("users.acl"), bytes, None);
        let saved = read(b"user ann on ~\xff\xfe* &\xe4").unwrap().to_file();
        assert!(saved.windows(4).any(|word| word == b"~\xff\xfe*"));
        assert_eq!(read(&saved).unwrap().to_file(), saved);
        for (bytes, cause) in [
            (&b"user ann on >gr\xf6\xdfe"[..], "users.acl:1: A password must be UTF-8"),
            (b"u\0s\0e\0r\0", "UTF-16 without a byte order mark"),
            (b"\xef\xbb\xbfuser ann on ~\xe4", "line 1 is not UTF-8"),
        ] {
            assert!(read(bytes).unwrap_err().contains(cause), "{cause}");
        }
    }

    /// A file that does not name `default` must not leave that user open to everybody.
    #[test]
    fn a_file_without_default_opens_nothing() {
        let users = NodeUsers::new(None);
        let loaded = load(&users, "\nuser ann on nopass +@all ~*\n", None).unwrap();
        assert!(loaded.need_login() && loaded.login(b"default", b"").is_none());
        let loaded = load(&users, "user ann on nopass", Some(b"sesame")).unwrap();
        assert!(loaded.need_login() && loaded.login(b"default", b"sesame").is_some());
        assert!(!load(&users, "user ann on +@all", None).unwrap().can_log_in(false), "a node would not start");
    }

    #[test]
    fn with_any_error_nothing_is_loaded_and_each_is_named() {
        let text = "user ann on +nonsense\nann on\nuser bob\nuser bob >secret\nuser eve #secret";
        let errors = load(&NodeUsers::new(None), text, None).unwrap_err();
        assert_eq!(
            errors,
            "users.acl:1: Error in applying operation '+nonsense': Unknown command or category name in ACL. \
             users.acl:2 should start with user keyword followed by the username. \
             WARNING: Duplicate user 'bob' found on line 4. \
             users.acl:5: Error in applying operation '#(redacted)': The password hash must be exactly 64 characters \
             and contain only lowercase hexadecimal characters. \
             WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
        );
    }

    #[test]
    fn what_redis_and_valkey_save_is_read() {
        // Lines of ACL SAVE in Redis 6.2, 7.0 and 8.8, and in Valkey 9.1.
        let text = "# who may do what\r\n\
            user a on nopass ~a* &* +@all -@admin -flushdb -select +select|1 -stralgo -post -host:\r\n\
            user b on nopass resetchannels &news -@all +@string -xinfo|help +function|load +lolwut\r\n\
            user c on nopass sanitize-payload %R~r* resetchannels +@all -@array -@json -arget -hotkeys|start\r\n\
            \t# indented\r\n\
            user d on nopass sanitize-payload ~* resetchannels db=0,1 +@all (~* resetchannels alldbs -@all +get)\r\n\
            user e on nopass sanitize-payload resetchannels resetdbs +@all -client|capa -clusterscan";
        let users = load(&NodeUsers::new(None), text, None).unwrap();
        let saved = String::from_utf8(users.to_file()).unwrap();
        assert!(saved.contains("resetchannels db=0,1 +@all (~* resetchannels -@all +get)"), "{saved}");
        assert!(saved.contains("resetchannels resetdbs +@all") && users.all().len() == 6, "{saved}");
    }

    #[test]
    fn an_error_names_what_an_editor_does_not_show() {
        for (line, named) in [
            ("user ann on\u{a0}>secret", "non-breaking space"),
            ("user ann on +@all –flushall", "typographic dash"),
            ("user ann on \">open secret\"", "quotes"),
            ("user ann on # the shop", "comment"),
        ] {
            let error = load(&NodeUsers::new(None), &format!("# users\r{line}"), None).unwrap_err();
            assert!(error.starts_with("users.acl:2") && error.contains(named) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn users_that_stay_keep_their_connections() {
        let users = set(&set(&NodeUsers::new(None), "ann on").unwrap(), "bob on").unwrap();
        let [ann, bob] = ["ann", "bob"].map(|name| users.get(name.as_bytes()).unwrap().seen.clone());
        let loaded = load(&users, "user zoe\nuser ann on +get", None).unwrap();
        assert!(loaded.present(Some(&ann)).is_some() && loaded.present(Some(&bob)).is_none());
        let mut ids: Vec<u64> = loaded.all().map(|user| user.seen.id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), 3, "ids stay unique");
    }

    #[test]
    fn the_file_is_replaced_at_once_and_keeps_its_permissions() {
        use std::os::unix::fs::PermissionsExt;
        let directory = crate::scratch::Scratch::new("users");
        let path = directory.join("users.acl");
        write(&path, b"user ann\n").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        write(&path, b"user bob\n").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
        assert_eq!(read(&path).unwrap(), b"user bob\n");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1, "no other file is left");
        assert!(write(&directory.join("none/users.acl"), b"").is_err() && read(&directory.join("none")).is_err());
    }
}
