//! Backups in a bucket of a real SeaweedFS, and the ways to give the tool its keys.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};

use super::{TestPlace, assert_equal, set_ballast};
use crate::support::{Node, PATIENCE, Scratch, free_address, until};

const SECRET: &str = "open-sesame-0123456789";
const TOKEN: &str = "the.token.of-the-pod";

/// A server with the bucket `vault`. It listens only on this machine, and tells nobody of itself.
pub(super) struct SeaweedServer {
    command: Command,
    child: Child,
    s3: SocketAddr,
    filer: SocketAddr,
    folder: Scratch,
}

/// The reply of a plain HTTP server.
fn request(server: SocketAddr, line: &str) -> Option<String> {
    let (mut stream, mut reply) = (TcpStream::connect(server).ok()?, String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "{line} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").ok()?;
    stream.read_to_string(&mut reply).ok().map(|_| reply)
}

impl SeaweedServer {
    pub(super) fn start() -> SeaweedServer {
        let (folder, s3, filer) = (Scratch::new("seaweed"), free_address(), free_address());
        let keys = serde_json::json!([{ "accessKey": "ann", "secretKey": SECRET }]);
        let user = serde_json::json!({ "name": "ann", "credentials": keys, "actions": ["Read", "Write", "List"] });
        fs::write(folder.at("s3.json"), serde_json::json!({ "identities": [user] }).to_string()).unwrap();
        let mut command = Command::new(std::env::var("SEAWEEDFS").expect("scripts/test names the program weed"));
        command.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3"]);
        command.args(["-master.volumeSizeLimitMB=256", "-volume.max=20", "-master.raftHashicorp=false"]);
        command.args(["-master.electionTimeout=300ms", "-master.heartbeatInterval=50ms", "-s3.port.iceberg=0"]);
        command.args(["-dir=.", "-s3.config=s3.json", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        for (part, address) in [("master", free_address()), ("volume", free_address()), ("filer", filer), ("s3", s3)] {
            command.arg(format!("-{part}.port={}", address.port()));
            command.arg(format!("-{part}.port.grpc={}", free_address().port()));
        }
        let log = File::create(folder.at("log")).unwrap();
        command.env_clear().current_dir(folder.path()).stdout(log.try_clone().unwrap()).stderr(log);
        let server = SeaweedServer { child: command.spawn().unwrap(), command, s3, filer, folder };
        until("the bucket is made", || request(filer, "POST /buckets/vault/").filter(|it| it.contains(" 201 ")));
        server.until_ready();
        server
    }

    fn until_ready(&self) {
        until("the store knows its bucket", || {
            request(self.filer, "GET /buckets/vault/").filter(|it| it.contains(" 200 "))
        });
        let place = self.place("ready");
        until("the store answers", || place.begin(&["backups", &place.address]).end().ok());
    }

    pub(super) fn kill(&mut self) {
        _ = (self.child.kill(), self.child.wait());
    }

    pub(super) fn start_again(&mut self) {
        self.child = self.command.spawn().unwrap();
        self.until_ready();
    }

    /// A place whose tools know only the endpoint.
    fn without_keys(&self, prefix: &str) -> TestPlace {
        let variables = vec![("AWS_ENDPOINT_URL", format!("http://{}", self.s3)), ("AWS_MAX_ATTEMPTS", "3".into())];
        TestPlace { address: format!("s3://vault/{prefix}"), variables, ..TestPlace::new() }
    }

    pub(super) fn place(&self, prefix: &str) -> TestPlace {
        let mut place = self.without_keys(prefix);
        place.variables.extend([("AWS_ACCESS_KEY_ID", "ann".into()), ("AWS_SECRET_ACCESS_KEY", SECRET.into())]);
        place
    }
}

impl Drop for SeaweedServer {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.folder.at("log")).unwrap_or_default());
        }
    }
}

/// Stands for the token service of AWS and for a pod's agent: it gives the keys to whoever shows [`TOKEN`].
fn start_key_service() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (mut asked, mut buffer) = (String::new(), [0; 4096]);
            while !asked.contains(TOKEN)
                && let Ok(len @ 1..) = client.read(&mut buffer)
            {
                asked += str::from_utf8(&buffer[..len]).unwrap();
            }
            let keys = match asked.contains("Action=AssumeRoleWithWebIdentity") && asked.contains("role%2Fbackup") {
                true => format!("<C><AccessKeyId>ann</AccessKeyId><SecretAccessKey>{SECRET}</SecretAccessKey></C>"),
                false if asked.starts_with("GET") => format!(r#"{{"AccessKeyId":"ann","SecretAccessKey":"{SECRET}"}}"#),
                false => format!("<Error><Message>{TOKEN} is not for that role</Message></Error>"),
            };
            _ = write!(client, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{keys}", keys.len());
            _ = client.read_to_end(&mut Vec::new());
        }
    });
    url
}

#[test]
#[ignore = "needs SeaweedFS"]
fn a_bucket_takes_backups_with_keys_from_each_usual_source_and_no_message_shows_a_secret() {
    let (store, node, target) = (SeaweedServer::start(), Node::with_cores(1), Node::with_cores(2));
    let place = store.place("shop/a b+c");
    set_ballast(&node, 0..2500, 0);
    let mut said = place.back_up(&node, &[]);
    set_ballast(&node, 0..10, 1);
    said += &place.back_up(&node, &["--keep", "1"]);
    let [latest] = &place.list()[..] else { panic!("{said}") };
    assert!(latest["sent"].as_u64().unwrap() < 100_000, "{said}");
    said += &(place.check("").unwrap() + &place.import("latest", &target).unwrap());
    assert_equal(node.resp, target.resp);
    assert!(place.begin_backup(target.resp, &[]).end().unwrap_err().contains("has the backups of"));

    let (home, service) = (&place.folder, start_key_service());
    let keys = format!(r#"{{"Version":1,"AccessKeyId":"ann","SecretAccessKey":"{SECRET}"}}"#);
    fs::create_dir(home.at(".aws")).unwrap();
    fs::write(home.at(".aws/credentials"), format!("[shop]\naws_access_key_id=ann\naws_secret_access_key={SECRET}"))
        .unwrap();
    fs::write(home.at(".aws/config"), format!("[profile other]\ncredential_process = echo '{keys}'")).unwrap();
    fs::write(home.at("token"), format!("{TOKEN}\n")).unwrap();
    let token = home.at("token");
    let mut list_with = |variables: &[(&'static str, &str)]| {
        let mut with = store.without_keys("shop/a b+c");
        with.variables.extend([("HOME", home.path().to_owned()), ("AWS_ENDPOINT_URL_STS", service.clone())]);
        with.variables.extend(variables.iter().map(|(name, value)| (*name, (*value).to_owned())));
        let listed = with.begin(&["backups", &with.address]).end();
        said += listed.as_ref().unwrap_or_else(|refusal| refusal);
        listed.map(|list| assert!(list.contains(latest["name"].as_str().unwrap()), "{list}"))
    };
    list_with(&[("AWS_PROFILE", "shop")]).unwrap();
    list_with(&[("AWS_PROFILE", "other")]).unwrap();
    list_with(&[("AWS_WEB_IDENTITY_TOKEN_FILE", &token), ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup")]).unwrap();
    list_with(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token)])
        .unwrap();
    let wrong_secret = format!("{SECRET}!");
    for (variables, why) in [
        (&[][..], "there are no keys for S3"),
        (&[("AWS_PROFILE", "third")], "there is no AWS profile"),
        (&[("AWS_ACCESS_KEY_ID", "ann"), ("AWS_SECRET_ACCESS_KEY", &wrong_secret)], "check the keys for S3"),
        (
            &[("AWS_WEB_IDENTITY_TOKEN_FILE", &token), ("AWS_ROLE_ARN", "arn:aws:iam::1:role/other")],
            "not for that role",
        ),
    ] {
        let refusal = list_with(variables).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
    said += &place.begin(&["backups", &format!("s3://ann:{SECRET}@vault/shop")]).end().unwrap_err();
    assert!(![SECRET, TOKEN, "X-Amz"].iter().any(|secret| said.contains(secret)), "{said}");
}
