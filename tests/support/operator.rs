//! What an operator asks a node: `CLUSTER GRIDKV`, `gridkv-node admin` and the metrics page.

use std::fs;

use serde_json::Value;

use crate::program::{log_file, wait_for_exit};
use crate::resp::{Reply, text};
use crate::{Node, node_command};

/// The exit code and the output of `gridkv-node admin`.
#[derive(Debug)]
pub struct AdminOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl AdminOutput {
    /// All that the command has printed.
    pub fn text(self) -> String {
        self.stdout + &self.stderr
    }

    /// The same, as an error if the command has failed.
    pub fn result(self) -> Result<String, String> {
        if self.code == 0 { Ok(self.text()) } else { Err(self.text()) }
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    pub fn success(self) -> String {
        assert_eq!(self.code, 0, "{}", self.stderr);
        self.stdout
    }

    /// The standard error of a command that must fail.
    #[track_caller]
    pub fn failure(self) -> String {
        assert_ne!(self.code, 0, "{}", self.stdout);
        self.stderr
    }
}

impl Node {
    /// Runs `gridkv-node admin` for this node.
    pub fn admin(&self, words: &[&str]) -> AdminOutput {
        let ((stdout, stdout_path), (stderr, stderr_path)) = (log_file(), log_file());
        let mut command = node_command(&["admin", "--node", &self.resp.to_string()]);
        let mut child = command.args(words).stdout(stdout).stderr(stderr).spawn().expect("gridkv-node starts");
        let code = wait_for_exit(&mut child, &format!("admin {words:?} ends")).code().expect("it gets no signal");
        let [stdout, stderr] = [stdout_path, stderr_path].map(|path| {
            let printed = fs::read_to_string(&path).expect("it prints text");
            let _ = fs::remove_file(path);
            printed
        });
        assert!(!stderr.contains('\r'), "progress is for terminals");
        AdminOutput { code, stdout, stderr }
    }

    /// The reply to `CLUSTER GRIDKV` with these words.
    pub fn order(&self, words: &[&str]) -> Reply {
        self.connect().call(&[&["CLUSTER", "GRIDKV"], words].concat())
    }

    /// The same for a reply in JSON, and words with blanks between them.
    pub fn json(&self, line: &str) -> Value {
        let reply = self.order(&Vec::from_iter(line.split(' ')));
        serde_json::from_slice(reply.bytes()).unwrap_or_else(|_| panic!("{line} gets no JSON: {}", text(&reply)))
    }

    pub fn status(&self) -> Value {
        self.json("STATUS")
    }

    /// `None` if the node answers with an error, as it does before it is a member.
    pub fn try_status(&self) -> Option<Value> {
        let Reply::Bulk(json) = self.order(&["STATUS"]) else { return None };
        Some(serde_json::from_slice(&json).expect("the status is JSON"))
    }

    /// The node's own entry among the members.
    pub fn membership(&self) -> Value {
        let members = self.json("MEMBERS");
        members.as_array().and_then(|all| all.iter().find(|member| member["me"] == true)).expect("it is one").clone()
    }

    /// The value of a sample on the metrics page. The name includes the labels.
    pub fn metric(&self, name: &str) -> f64 {
        let (_, page) = self.http_get("/metrics").expect("the node answers");
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name} in {page}")).parse().expect("a number")
    }

    /// The same for a whole number.
    pub fn count(&self, name: &str) -> u64 {
        let value = self.metric(name);
        assert!(value >= 0.0 && value.fract() == 0.0, "{name} is {value}");
        value as u64
    }
}
