//! `gridkv-node secret`: makes the secret of a cluster, and what follows from it.
//!
//! ```text
//!   secret > cluster.secret        a new secret; the file becomes readable for its owner alone
//!   secret init cluster.secret     the same without a shell, unless the file has a secret already
//!   secret ca cluster.secret       the certificate that clients trust
//!   secret client ann cluster.secret   ann.crt and ann.key: with them a client logs in as the user `ann`
//!   secret password cluster.secret a password with which an operator who is locked out logs in
//!   secret next cluster.secret     changes the secret by one of three steps; copy the file to all nodes after each
//! ```

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Arg, ArgMatches, Command, value_parser};
use gridkv_engine::disk::{FileRole, create_file, replace_file};
use gridkv_net::text;
use gridkv_net::trust::certificate;
use gridkv_net::trust::{ClusterSecret, MAX_SECRET_FILE, SecretStage, TrustError};

use crate::refusal::Refusal;

/// The request from the command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A new secret.
    New,
    /// A new secret in this file, unless it has one.
    Init(PathBuf),
    /// The certificate for clients of the cluster with this secret.
    Authority(PathBuf),
    /// A certificate for a client that logs in as this user.
    Client(String, PathBuf),
    /// A recovery password for the cluster with this secret.
    Password(PathBuf),
    /// The next step of a change.
    Next(PathBuf),
}

/// Defines the command line of `secret`.
pub(crate) fn command() -> Command {
    let file = || {
        let file = Arg::new("file").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
        file.help("The file with the cluster's secret")
    };
    let name = Arg::new("name").value_name("NAME").required(true).help("The user; create it with ACL SETUSER");
    let of_file = |name: &'static str, about: &'static str| Command::new(name).about(about).arg(file());
    let client = Command::new("client").about("Make a certificate with which a client logs in: NAME.crt and NAME.key");
    Command::new("secret")
        .about("Prints a new secret for a cluster: gridkv-node secret > cluster.secret")
        .disable_help_subcommand(true)
        .subcommand(of_file("init", "Write a new secret into the file, unless it has one already"))
        .subcommand(of_file("ca", "Print the CA certificate that TLS clients must trust"))
        .subcommand(client.args([name, file()]))
        .subcommand(of_file("password", "Print a password that logs in at any node with all rights, for 15 minutes"))
        .subcommand(of_file("next", "Rotate the secret by one of three steps; copy the file to all nodes after each"))
}

/// Reads the request from the command line of `secret`.
pub(crate) fn request(matches: &ArgMatches) -> Request {
    let file = |below: &ArgMatches| below.get_one::<PathBuf>("file").expect("clap demands it").clone();
    match matches.subcommand() {
        Some(("init", below)) => Request::Init(file(below)),
        Some(("ca", below)) => Request::Authority(file(below)),
        Some(("password", below)) => Request::Password(file(below)),
        Some(("client", below)) => {
            let name = below.get_one::<String>("name").expect("clap demands it").clone();
            Request::Client(name, file(below))
        }
        Some((_, below)) => Request::Next(file(below)),
        None => Request::New,
    }
}

/// Runs the request. Returns the text to print.
///
/// # Errors
/// A file cannot be read or written, or contains no secret.
pub(crate) fn run(request: &Request) -> Result<String, Refusal> {
    let refused = |error: TrustError| Refusal::new(error.problem).with_hint(error.hint);
    match request {
        Request::New => {
            let secret = ClusterSecret::random().map_err(refused)?;
            keep_to_owner(&io::stdout());
            Ok(secret.to_file())
        }
        Request::Init(path) => init(path),
        Request::Authority(path) => certificate::authorities(&read(path)?).map_err(refused),
        Request::Client(name, path) => certify(name, &read(path)?, Path::new("")),
        Request::Password(path) => {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            Ok(gridkv_net::trust::recovery::password(&read(path)?, now) + "\n")
        }
        Request::Next(path) => {
            let secret = read(path)?.next().map_err(refused)?;
            replace(path, &secret.to_file())?;
            Ok(match secret.stage() {
                SecretStage::NextAdded => {
                    "step 1 of 3: the new secret is accepted. Copy the file to every node. Clients that use TLS need the \
                     new output of `gridkv-node secret ca` before the next step, and those with a certificate a \
                     new one (`gridkv-node secret client`). When they have it, and `gridkv-node admin status` \
                     says that all nodes have the file, run this command again\n"
                }
                SecretStage::OldKept => {
                    "step 2 of 3: the new secret is used, the old one still accepted. Copy the file to every node. When \
                     `gridkv-node admin status` says that all have it, run this command again\n"
                }
                SecretStage::Only => "step 3 of 3: the old secret is worth nothing. Copy the file to every node. After \
                     a theft, then run `gridkv-node admin links reset` for every node\n",
            }
            .to_owned())
        }
    }
}

/// Makes the file of a secret, or checks the one that is there. Of several processes at once, one makes it.
fn init(path: &Path) -> Result<String, Refusal> {
    let kept = || read(path).map(|_| format!("{} has a secret already\n", path.display()));
    if path.exists() {
        return kept();
    }
    let secret = ClusterSecret::random().map_err(|error| Refusal::new(error.problem).with_hint(error.hint))?;
    match create_file(path, secret.to_file().as_bytes()) {
        Ok(()) => Ok(format!("{} has a new secret\n", path.display())),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => kept(),
        Err(error) => Err(Refusal::new(format!("{} cannot be written: {error}", path.display()))
            .with_hint("name a file in a folder that exists, and that this user may write to")),
    }
}

/// Writes the certificate of a client and its key into `folder`.
fn certify(name: &str, secret: &ClusterSecret, folder: &Path) -> Result<String, Refusal> {
    if name.is_empty()
        || name.starts_with('.')
        || name.contains(|c: char| c == '/' || c.is_whitespace() || c.is_control())
    {
        return Err(Refusal::new(format!("{name:?} cannot be the name of a user and of two files"))
            .with_hint("choose a name without spaces and slashes"));
    }
    let made = certificate::for_client(secret, name, SystemTime::now())
        .map_err(|error| Refusal::new(error.problem).with_hint(error.hint))?;
    for (ending, text) in [("crt", made.certificate), ("key", made.key)] {
        replace(&folder.join(format!("{name}.{ending}")), &text)?;
    }
    Ok(format!(
        "{name}.crt and {name}.key were written. Nodes with `tls_clients` = `optional` or `required` log their owner in as \
         the user {name:?}: create it, for example with ACL SETUSER {name} on '~*' +@read\n"
    ))
}

fn read(path: &Path) -> Result<ClusterSecret, Refusal> {
    let file = text::read_bytes(path, MAX_SECRET_FILE).map_err(|error| Refusal::of_file(path, error))?;
    if let Some(warning) = ClusterSecret::warning(&file) {
        eprintln!("warning: {}: {warning}", path.display());
    }
    ClusterSecret::from_file(&file).map_err(|error| Refusal::of_file(path, error))
}

/// If the output goes to a file, only its owner may read it. The shell has made it readable for everybody.
fn keep_to_owner(output: &impl AsFd) {
    let file = output.as_fd().try_clone_to_owned().map(File::from);
    if let Ok(file) = file
        && file.metadata().is_ok_and(|about| about.is_file())
        && let Err(error) = file.set_permissions(Permissions::from_mode(0o600))
    {
        eprintln!("warning: the file could not be made private: {error}");
    }
}

fn replace(path: &Path, text: &str) -> Result<(), Refusal> {
    replace_file(path, text.as_bytes(), FileRole::Operator)
        .map_err(|error| Refusal::new(format!("{} cannot be written: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_command_line_names_a_user_and_a_file() {
        command().debug_assert();
        let asked = command().try_get_matches_from(["secret", "client", "ann", "cluster.secret"]).unwrap();
        assert_eq!(request(&asked), Request::Client("ann".into(), "cluster.secret".into()));
    }

    #[test]
    fn a_secret_is_made_once_and_no_file_is_ever_replaced() {
        let folder = std::env::temp_dir().join(format!("gridkv-init-{}", std::process::id()));
        let path = folder.join("cluster.secret");
        assert!(init(&path).unwrap_err().hint.is_some(), "there is no such folder");
        fs::create_dir_all(&folder).unwrap();
        let said = std::thread::scope(|scope| [0; 8].map(|_| scope.spawn(|| init(&path))).map(|one| one.join()));
        assert_eq!(
            said.map(|said| said.unwrap().unwrap()).iter().filter(|said| said.contains("a new secret")).count(),
            1
        );
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "nothing is left beside it");
        let first = fs::read(&path).unwrap();
        assert!(init(&path).unwrap().contains("already") && fs::read(&path).unwrap() == first);
        fs::write(&path, "open sesame").unwrap();
        assert!(init(&path).is_err() && fs::read(&path).unwrap() == b"open sesame");
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_certificate_is_written_beside_its_private_key() {
        let folder = std::env::temp_dir().join(format!("gridkv-client-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let secret = ClusterSecret::random().unwrap();
        assert!(certify("ann", &secret, &folder).unwrap().contains("ACL SETUSER ann on"));
        assert!(fs::read_to_string(folder.join("ann.crt")).unwrap().starts_with("-----BEGIN CERTIFICATE-----"));
        assert_eq!(fs::metadata(folder.join("ann.key")).unwrap().permissions().mode() & 0o777, 0o600);
        for name in ["", "../ann", "a b", ".ann"] {
            assert!(certify(name, &secret, &folder).unwrap_err().hint.is_some(), "{name:?}");
        }
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_secret_changes_in_its_file_and_clients_trust_both_meanwhile() {
        let path = std::env::temp_dir().join(format!("gridkv-secret-{}", std::process::id()));
        let file = File::create(&path).unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        keep_to_owner(&file);
        fs::write(&path, run(&Request::New).unwrap()).unwrap();
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        let authorities =
            || run(&Request::Authority(path.clone())).unwrap().matches("-----BEGIN CERTIFICATE-----").count();
        assert_eq!((mode(), authorities()), (0o600, 1));
        for (step, count) in [("1 of 3", 2), ("2 of 3", 2), ("3 of 3", 1), ("1 of 3", 2)] {
            assert!(run(&Request::Next(path.clone())).unwrap().contains(step));
            assert_eq!((mode(), authorities()), (0o600, count), "{step}");
        }
        fs::write(&path, "open sesame").unwrap();
        let error = run(&Request::Next(path.clone())).unwrap_err();
        assert!(error.hint.is_some() && !error.to_string().contains("sesame"));
        fs::remove_file(&path).unwrap();
    }
}
