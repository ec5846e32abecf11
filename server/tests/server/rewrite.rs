//! CONFIG REWRITE answers OK only if a restart keeps the users, and otherwise says how to save them.

use std::fs;

use redis::Connection;
use tempfile::TempDir;
use velodrome_launcher::{Node, connect, free_port, send_command};

const NEW_PASSWORD: &str = "ACL SETUSER default resetpass >new";

#[test]
fn a_new_password_is_saved_as_requirepass() {
    for (name, text) in [
        ("redis.conf", "save ''\nrequirepass old\n"),
        ("node.toml", "requirepass = 'old'\n"),
        ("node.json", r#"{"requirepass": "old"}"#),
    ] {
        let mut server = Server::start(name, text, &[]);
        server.refuses(NEW_PASSWORD, "run CONFIG SET requirepass");
        server.refuses("ACL SETUSER ann on >pw", "(ann, default)");
        server.refuses("CONFIG SET requirepass new", "set aclfile");
        server.saves("ACL DELUSER ann");
        assert_eq!(server.logins_after_restart(), ["default new"], "{name}");
    }
}

#[test]
fn users_are_saved_in_the_acl_file() {
    let users = tempfile::NamedTempFile::new().unwrap();
    fs::write(&users, "user ann on >pw\n").unwrap();
    let text = format!("requirepass = 'old'\naclfile = '{}'\n", users.path().display());
    let mut server = Server::start("node.toml", &text, &[]);
    server.saves("PING");
    server.refuses("ACL DELUSER ann", "(ann): run ACL SAVE");
    server.saves("ACL SAVE");
    // The file now defines the default user, which overrides `requirepass`.
    server.refuses("CONFIG SET requirepass new", "(default): run ACL SAVE");
    server.saves("ACL SAVE");
    server.refuses("ACL SETUSER default nopass", "run CONFIG SET requirepass");
    server.saves(NEW_PASSWORD);
    assert_eq!(server.logins_after_restart(), ["default new"]);
}

#[test]
fn a_password_from_the_environment_cannot_be_saved() {
    let mut server = Server::start("node.toml", "", &[("VELODROME_REQUIREPASS", "old")]);
    server.refuses("CONFIG SET requirepass new", "remove the environment VELODROME_REQUIREPASS");
    server.env.clear();
    assert_eq!(server.logins_after_restart(), ["default new"]);
}

/// A standalone node with a configuration file, and a client that has logged in with the password `old`.
struct Server {
    node: Node,
    admin: Connection,
    url: String,
    args: Vec<String>,
    env: Vec<(String, String)>,
    _directory: TempDir,
}

impl Server {
    fn start(name: &str, text: &str, env: &[(&str, &str)]) -> Self {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        let path = directory.path().join(name);
        fs::write(&path, text).unwrap();
        let flags = "--shards=2 --max-memory=32mb --driver=epoll --http-port=0 --memcached-port=0";
        let mut args: Vec<_> = flags.split(' ').map(str::to_owned).collect();
        args.extend([format!("--config={}", path.display()), format!("--resp-port={port}")]);
        let env: Vec<_> = env.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
        let node = Node::spawn_with_env(&args, &env);
        assert!(node.is_ready());
        let url = format!("redis://127.0.0.1:{port}");
        let mut admin = connect(&url);
        assert_eq!(send_command(&mut admin, "AUTH old"), "+OK");
        Self { node, admin, url, args, env, _directory: directory }
    }

    #[track_caller]
    fn refuses(&mut self, change: &str, advice: &str) {
        let reply = self.rewrite_after(change);
        assert!(reply.starts_with("-ERR Rewriting") && reply.contains(advice), "{reply}");
    }

    #[track_caller]
    fn saves(&mut self, change: &str) {
        assert_eq!(self.rewrite_after(change), "+OK");
    }

    fn rewrite_after(&mut self, change: &str) -> String {
        let reply = send_command(&mut self.admin, change);
        assert!(reply.starts_with(['+', ':']), "{change}: {reply}");
        send_command(&mut self.admin, "CONFIG REWRITE")
    }

    fn logins_after_restart(self) -> Vec<&'static str> {
        drop(self.node);
        let node = Node::spawn_with_env(&self.args, &self.env);
        assert!(node.is_ready());
        let is_accepted =
            |login: &&str| send_command(&mut connect(&self.url), &format!("AUTH {login}")) == "+OK";
        ["default old", "default new", "ann pw"].into_iter().filter(is_accepted).collect()
    }
}
