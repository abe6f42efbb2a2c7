//! Files and values as people save and type them: each gives the clean one's result, or a message with the cause.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use crate::support::resp::{Reply, ask};
use crate::support::{Node, Scratch, free_address, node_command, refused, until};
use gridkv_net::trust::client::TrustedServers;
use gridkv_net::trust::{ClusterSecret, certificate};

/// A folder for the files of one test.
struct Saved(Scratch);

impl Saved {
    fn new(name: &str) -> Saved {
        Saved(Scratch::new(name))
    }

    fn path(&self, name: &str) -> String {
        self.0.at(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        fs::create_dir_all(Path::new(&path).parent().expect("it is in the folder")).expect("its folder");
        fs::write(&path, bytes).expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("its mode");
        path
    }

    /// All that `gridkv-node` prints when this folder is its home and its working directory.
    fn run(&self, words: &[&str]) -> String {
        let output = node_command(words).current_dir(&self.0).env("HOME", &self.0).output().expect("gridkv-node runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Whether `openssl` has run with success.
    fn openssl(&self, line: &str) -> bool {
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).current_dir(&self.0).stdin(Stdio::null());
        command.output().is_ok_and(|output| output.status.success())
    }
}

/// A text as Notepad, PowerShell, Java and an old Mac save it.
fn savings(text: &str) -> [Vec<u8>; 4] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        windows.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.trim_end().replace('\n', " \r").into(),
    ]
}

fn logs(node: &Node, words: &str) {
    until(words, || node.output().contains(words).then_some(()));
}

#[test]
fn every_file_is_read_however_it_was_saved() {
    let folder = Saved::new("saved");
    let secret = ClusterSecret::random().unwrap();
    let authority = certificate::authorities(&secret).unwrap();
    let other = certificate::authorities(&ClusterSecret::random().unwrap()).unwrap();
    let ann = certificate::for_client(&secret, "ann", SystemTime::now()).unwrap();
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    for way in 0..4 {
        let save = |name: &str, text: &str| folder.write(name, &savings(text)[way]);
        // The authority that counts is the second of two files that were joined.
        let joined = [&other, &authority].map(|text| savings(text)[way].clone()).concat();
        let files = [
            ("secret_file", save("secret", &secret.to_file())),
            ("requirepass_file", save("password", "sesame\n")),
            ("aclfile", save("users", "# the shop\nuser ann on ~* alldbs +@all\n")),
            ("tls_cert", save("crt", &own.cert.pem())),
            ("tls_key", save("key", &own.signing_key.serialize_pem())),
            ("tls_client_ca", folder.write("ca", joined)),
        ];
        let lines: String = files.iter().map(|(name, path)| format!("{name} = '{path}'\n")).collect();
        let settings = save("toml", &format!("# Größe\n{lines}tls_clients = 'Optional'\nmaxmemory = '1.5Gi'\n"));
        let node = Node::start(&["--cores", "1", "--backend", "memory", "--config", &settings]);

        let mut client = node.connect();
        assert_eq!(ask(&mut client, "AUTH sesame"), Reply::ok());
        assert_eq!(ask(&mut client, "CONFIG GET maxmemory").elements()[1], Reply::bulk("1610612736"));
        assert_eq!(ask(&mut client, "ACL LOAD"), Reply::ok());
        let (shown, key) = (&savings(&ann.certificate)[way], &savings(&ann.key)[way]);
        let trusted = TrustedServers::with_certificate(&savings(&own.cert.pem())[way], shown, key).unwrap();
        let mut stream = trusted.connect("localhost", TcpStream::connect(node.resp).unwrap()).unwrap();
        stream.write_all(b"ACL WHOAMI\r\nQUIT\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, "$3\r\nann\r\n+OK\r\n");

        assert_eq!(folder.run(&["secret", "ca", "secret"]), authority);
        let address = format!("localhost:{}", node.resp.port());
        let said = folder.run(&["admin", "--node", &address, "--tls", "crt", "--password-file", "password", "status"]);
        assert!(said.contains("cluster") && !said.contains("WRONGPASS") && !said.contains("no TLS"), "{said}");
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_with_its_cause() {
    let folder = Saved::new("encodings");
    let zeros = "line 1 has zero bytes: the file is binary, UTF-32, or UTF-16 without a byte order mark";
    let secret = ClusterSecret::random().unwrap().to_file();
    for (flag, text) in
        [("--config", "zone = 'a'\n"), ("--requirepass-file", "sesame\n"), ("--secret-file", secret.as_str())]
    {
        for (bytes, cause) in [
            (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), zeros),
            (format!("\u{feff}{text}").chars().flat_map(|it| u32::from(it).to_le_bytes()).collect(), zeros),
            ([b"# Gr\xf6\xdfe\n", text.as_bytes()].concat(), "line 1 is not UTF-8"),
        ] {
            let listen = free_address().to_string();
            let alone = ["--listen", &listen, "--http", "none", "--backend", "memory", "--cores", "1"];
            let said = refused(&[&alone[..], &[flag, &folder.write("file", bytes)]].concat()).output;
            assert!(said.contains(cause) && said.contains("save the file as UTF-8"), "{flag}: {said}");
        }
    }
}

#[test]
fn a_password_with_surroundings_works_with_and_without_them() {
    let folder = Saved::new("password");
    let file = folder.write("pw", "\u{feff}sesame \r\nan old one\r\n");
    let node = Node::start(&["--cores", "1", "--requirepass-file", &file]);
    let opens = |password: &str| node.connect().call(&["AUTH", password]) == Reply::ok();
    assert_eq!(["\u{feff}sesame ", "sesame", "an old one", ""].map(opens), [true, true, false, false]);
    logs(&node, "has a byte order mark");
    logs(&node, "line 2 and those after it are no passwords");
    assert!(!node.output().contains("sesame") && !node.output().contains("old one"));

    // A tool with that file also reaches a node that has the clean password.
    let clean = Node::start(&["--cores", "1", "--requirepass", "sesame"]);
    let said = folder.run(&["admin", "--node", &clean.resp.to_string(), "--password-file", "pw", "status"]);
    assert!(said.contains("byte order mark") && !said.contains("WRONGPASS"), "{said}");
}

#[test]
fn a_path_means_what_its_author_means_and_data_is_never_left_behind() {
    let folder = Saved::new("paths");
    let has = |said: String, part: &str| assert!(said.contains(part), "{part} in {said}");
    has(folder.run(&["--print-config", "--dir=~/d"]), &format!("dir = \"{}\"", folder.path("d")));
    folder.write("~/d/identity", "");
    let kept = folder.run(&["--print-config", "--dir=~/d"]);
    assert!(kept.contains("dir = \"~/d\"") && kept.contains("used exactly so"), "{kept}");

    folder.write("etc/node.toml", "dir = 'data'\nrequirepass_file = 'pw'\n");
    let beside = folder.write("etc/pw", "sesame");
    let printed = || folder.run(&["--print-config", "--config=~/etc/node.toml"]);
    has(printed(), &format!("requirepass_file = \"{beside}\""));
    has(printed(), &format!("dir is relative to the working directory: it means {}", folder.path("data")));
    folder.write("pw", "sesame");
    has(printed(), "requirepass_file = \"pw\"");
}

#[test]
fn a_hint_points_at_the_cause() {
    let folder = Saved::new("hints");
    folder.write("redis.conf", "# Redis\nbind 127.0.0.1\nport 6379\n");
    for (words, hint) in [
        (&["--logfile", "x"][..], "standard error"),
        (&["--tls-cert-file", "x"], "`--tls-cert`"),
        (&["--insecure", "yes"], "`--insecure=yes`"),
        (&["redis.conf"], "a redis.conf is not read"),
        (&["--config", "redis.conf"], "line 2: this is the format of Redis's redis.conf"),
        (&["--backend=file", "--dir=d", "--peer-listen=none", "--backup-interval=30M"], "is read as minutes"),
    ] {
        let said = folder.run(&[words, &["--print-config"]].concat());
        assert!(said.contains(hint), "{said}");
    }
}

#[test]
fn a_user_of_some_databases_reaches_no_other() {
    let folder = Saved::new("databases");
    let users =
        "user default on nopass ~* alldbs +@all\nuser ann on nopass ~* db=1,2 +@all (~shared db=3 +get +select)\n";
    let node = Node::start(&["--cores", "1", "--aclfile", &folder.write("users", users)]);
    let mut ann = node.connect();
    let mut expect = |is_allowed: bool, lines: &str| {
        for line in lines.split(", ") {
            let reply = ask(&mut ann, line);
            let is_refused = reply.is_error() && reply.bytes().starts_with(b"NOPERM");
            assert!(if is_allowed { !reply.is_error() } else { is_refused }, "{line}: {reply:?}");
        }
    };
    expect(true, "AUTH ann x, PING");
    expect(
        false,
        "GET a, SET a 1, MGET a {a}b, DBSIZE, KEYS *, SCAN 0, RANDOMKEY, FLUSHDB, WATCH a, MOVE a 1, SELECT 4",
    );
    expect(true, "SELECT 1, SET a 1, GET a, COPY a {a}b DB 2, MOVE a 2, FLUSHDB");
    expect(false, "MOVE a 0, COPY a {a}b DB 2 DB 0, COPY a {a}b REPLACE db 3, FLUSHALL, SELECT 0");
    expect(true, "MULTI, SELECT 3, GET shared");
    expect(false, "GET a");
    expect(true, "DISCARD, SET a 1, MULTI, MOVE a 2, GET a");

    // Rights are checked again at EXEC.
    assert_eq!(ask(&mut node.connect(), "ACL SETUSER ann db=1"), Reply::ok());
    let done = ask(&mut ann, "EXEC");
    assert!(matches!(done.elements(), [moved, got] if moved.is_error() && *got == Reply::bulk("1")), "{done:?}");
}

#[test]
#[ignore = "needs openssl"]
fn what_openssl_makes_is_served_or_its_fault_is_named() {
    let folder = Saved::new("openssl");
    for line in [
        "req -x509 -newkey rsa:2048 -nodes -keyout rsa.key -out rsa.crt -subj /CN=authority",
        "rsa -in rsa.key -traditional -out pkcs1.key",
        "rsa -in rsa.key -traditional -aes128 -passout pass:sesame -out locked1.key",
        "pkey -in rsa.key -aes128 -passout pass:sesame -out locked8.key",
        "pkcs12 -export -in rsa.crt -inkey rsa.key -passout pass: -out both.p12",
        "ecparam -name prime256v1 -genkey -out sec1.key",
        "ec -in sec1.key -no_public -out half.key",
        "pkcs8 -topk8 -nocrypt -in half.key -outform DER -out half.der",
        "req -new -key sec1.key -subj /CN=localhost -out request.csr",
        // Before OpenSSL 3.2 this is a certificate of version 1.
        "x509 -req -in request.csr -CA rsa.crt -CAkey rsa.key -set_serial 1 -text -out plain.crt",
        "x509 -in plain.crt -outform DER -out plain.der",
        "req -x509 -newkey rsa:1024 -nodes -keyout small.key -out small.crt -subj /CN=localhost",
        "ecparam -name secp521r1 -genkey -out p521.key",
    ] {
        assert!(folder.openssl(line), "openssl {line}");
    }
    let all = ["rsa.crt", "sec1.key", "plain.crt"].map(|name| fs::read(folder.path(name)).unwrap());
    folder.write("all.pem", all.concat());
    for (certificate, key) in [("rsa.crt", "pkcs1.key"), ("all.pem", "all.pem"), ("plain.der", "half.der")] {
        let files = ["--tls-cert", &folder.path(certificate), "--tls-key", &folder.path(key)];
        let node = Node::start(&[&["--cores", "1"], &files[..]].concat());
        let client = format!("s_client -connect {} -CAfile rsa.crt -verify_return_error", node.resp);
        assert!(folder.openssl(&client), "{certificate} {key}");
    }
    for (certificate, key, named) in [
        ("rsa.crt", "locked1.key", "locked1.key: the key in line 1 is encrypted"),
        ("rsa.crt", "locked8.key", "locked8.key: the key in line 1 is encrypted"),
        ("both.p12", "both.p12", "both.p12: the file is PKCS #12"),
        ("small.crt", "small.key", "small.key: the key is RSA with 1024 bits"),
        ("rsa.crt", "p521.key", "p521.key: the key is ECDSA on the curve P-521"),
        (
            "request.csr",
            "sec1.key",
            "request.csr: there is no certificate in the file: line 1 begins a CERTIFICATE REQ",
        ),
        ("plain.crt", "plain.crt", "plain.crt: there is no private key"),
        ("rsa.crt", "half.key", "half.key: the certificate and the private key do not belong together"),
    ] {
        let files = ["--tls-cert", &folder.path(certificate), "--tls-key", &folder.path(key)];
        let alone =
            ["--listen", &free_address().to_string(), "--http", "none", "--peer-listen", "none", "--cores", "1"];
        let said = refused(&[&files[..], &alone].concat()).output;
        assert!(said.contains(named), "{said}");
    }
}

/// What `gridkv-node admin` says to a node with the certificate `shown`, which demands one that `trusted` has signed.
/// The tool trusts the same file, and shows `own`.
fn meeting(folder: &Saved, shown: &str, trusted: &str, own: &str) -> (Node, String) {
    let file = |name: &str, ending: &str| folder.path(&format!("{name}.{ending}"));
    let (trusted, certificate, key) = (file(trusted, "crt"), file(shown, "crt"), file(shown, "key"));
    let files = ["--tls-cert", &certificate, "--tls-key", &key, "--tls-client-ca", &trusted];
    let node = Node::start(&[&["--cores", "1", "--tls-clients", "required"], &files[..]].concat());
    let (at, certificate, key) = (node.resp.to_string(), file(own, "crt"), file(own, "key"));
    let said =
        folder.run(&["admin", "hotkeys", "--node", &at, "--tls", &trusted, "--cert", &certificate, "--key", &key]);
    (node, said)
}

#[test]
#[ignore = "needs openssl"]
fn one_self_signed_certificate_serves_as_server_client_and_authority() {
    let folder = Saved::new("self-signed");
    for name in ["own", "other"] {
        let files = format!("-keyout {name}.key -out {name}.crt");
        assert!(folder.openssl(&format!("req -x509 -newkey rsa:2048 -nodes {files} -subj /CN={name}")));
    }
    let (_, said) = meeting(&folder, "own", "own", "own");
    assert!(!said.contains("error"), "{said}");
    let (_, said) = meeting(&folder, "other", "own", "own");
    assert!(said.contains("it is self-signed") && said.contains("give --tls the authority"), "{said}");
    let (node, said) = meeting(&folder, "own", "own", "other");
    assert!(said.contains("its log says why"), "{said}");
    logs(&node, "it is self-signed or that of an authority (CA:TRUE), and not among the trusted ones; add its");
}

#[test]
#[ignore = "needs openssl"]
fn a_refused_certificate_of_a_peer_is_named_with_its_cause() {
    let folder = Saved::new("refused");
    let run = |line: String| assert!(folder.openssl(&line), "openssl {line}");
    for (name, key) in [("ca", "rsa:2048"), ("short", "rsa:1024"), ("curve", "ec -pkeyopt ec_paramgen_curve:P-521")] {
        run(format!("req -x509 -newkey {key} -nodes -keyout {name}.key -out {name}.crt -subj /CN={name}"));
    }
    folder.write("all.crt", ["ca.crt", "short.crt", "curve.crt"].map(|it| fs::read(folder.path(it)).unwrap()).concat());
    let issue = |name: &str, by: &str, flags: &str, extensions: &str| {
        folder.write("extensions", extensions);
        run(format!("req -newkey ed25519 -nodes -keyout {name}.key -out request -subj /CN=localhost"));
        run(format!("x509 -req -in request -CA {by}.crt -CAkey {by}.key -extfile extensions -out {name}.crt {flags}"));
    };
    let named = "subjectAltName=IP:127.0.0.1";
    issue("good", "ca", "-sha256", named);
    for (by, flags, extensions, cause) in [
        ("ca", "-sha1", named, "has a signature that is not supported, such as one with SHA-1"),
        ("curve", "-sha512", named, "has a signature that is not supported"),
        ("short", "-sha256", named, "is not trusted: a key is RSA with fewer than 2048 bits"),
        ("ca", "-sha256", "1.2.3.4=critical,ASN1:NULL", "has a critical extension"),
    ] {
        issue("bad", by, flags, extensions);
        let (_, said) = meeting(&folder, "bad", "all", "good");
        assert!(said.contains(&format!("the node's certificate {cause}")), "{said}");
        logs(&meeting(&folder, "good", "all", "bad").0, &format!("its certificate is not accepted: it {cause}"));
    }
    issue("bad", "ca", "-sha256", "extendedKeyUsage=serverAuth");
    logs(&meeting(&folder, "good", "all", "bad").0, "is made for another purpose; issue it with extendedKeyUsage");
    let (_, said) = meeting(&folder, "bad", "all", "good");
    assert!(said.contains("has no subjectAltName"), "{said}");
}

#[test]
fn no_node_starts_in_what_a_killed_restore_or_salvage_leaves() {
    use crate::support::{node_command, refused, until};
    let scratch = crate::support::Scratch::new("killed-restore");
    let flags = ["--backend", "file", "--cores", "1", "--peer-listen", "none", "--dir"];
    let node = crate::support::Node::start(&[&flags[..], &[&scratch.at("node")]].concat());
    for words in [&["SET", "k", "v"][..], &["CLUSTER", "GRIDKV", "BACKUP", "b"]] {
        assert!(!node.connect().call(words).is_error());
    }
    // Both read this file after the data, and wait there for ever.
    let backup = scratch.at("node/data/backups/b");
    assert!(std::process::Command::new("mkfifo").arg(format!("{backup}/functions")).status().unwrap().success());
    for order in ["restore", "salvage"] {
        let new = scratch.at(order);
        let data = if order == "restore" { format!("{new}/data") } else { new.clone() };
        let mut child = node_command(&[order, &backup, &new]).spawn().unwrap();
        let is_log = |file: std::fs::DirEntry| file.path().extension().is_some_and(|end| end == "log");
        until("it has written", || std::fs::read_dir(&data).ok()?.flatten().any(is_log).then_some(()));
        child.kill().and_then(|()| child.wait()).unwrap();
        if order == "salvage" {
            std::fs::create_dir(scratch.at("outer"))
                .and_then(|()| std::fs::rename(&new, scratch.at("outer/data")))
                .unwrap();
        }
        let dir = if order == "restore" { new } else { scratch.at("outer") };
        for arguments in [[&flags[..], &[&dir]].concat(), vec!["check", &dir]] {
            let said = refused(&arguments).output;
            assert!(said.contains("has not finished making it"), "{order}, {arguments:?}: {said}");
        }
    }
}
