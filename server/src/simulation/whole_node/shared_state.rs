//! The state that Raft replicates, on its rare paths: snapshots of the Raft log, and changing passwords.

use velodrome_acl::user::DEFAULT;
use velodrome_acl::users::Edit;
use velodrome_control::Operation;
use velodrome_control::platform::Platform;
use velodrome_control::simulation::World;

use super::deployment::{Deployment, Fate};
use super::operations::Submitted;
use super::setup::{Origin, Setup, Storage};
use crate::simulation::seeds::each_seed;

/// After so many entries, Raft has taken a snapshot and dropped the first ones.
const ENTRIES_FOR_SNAPSHOT: usize = 550;
const PASSWORDS: [&str; 3] = ["old", "new", "commanded"];

/// Nodes without clients.
fn deploy(seed: u64, setup: Setup) -> Deployment {
    let mut deployment = Deployment::new(&World::from_seed(seed, None), setup).unwrap();
    deployment.clients.clear();
    deployment
}

fn edit_users(deployment: &mut Deployment, edit: Edit) {
    let leader = deployment.node(deployment.leader().expect("a leader"));
    let submitted = Submitted::new(leader, Operation::Users(edit)).expect("it runs");
    deployment.wait(|_| !submitted.is_pending()).unwrap();
    assert!(submitted.is_acknowledged());
}

fn set_user(name: &str, rules: &[&str]) -> Edit {
    Edit::Set { name: name.to_owned(), rules: rules.iter().map(|it| (*it).to_owned()).collect() }
}

fn restart(deployment: &mut Deployment, at: usize, fate: Fate) {
    deployment.stop_and_wait(at, fate).unwrap();
    deployment.start(at);
    deployment.wait(Deployment::is_replicated).unwrap();
}

#[test]
fn an_empty_node_gets_a_raft_snapshot_from_either_release() {
    each_seed("Raft snapshot", 4, |seed| {
        let setup = Setup { mixes_releases: true, ..Setup::plain(3, Origin::Peers, Storage::Log) };
        let mut deployment = deploy(seed, setup);
        edit_users(&mut deployment, set_user("ephemeral", &[]));
        edit_users(&mut deployment, Edit::Delete { names: vec!["ephemeral".to_owned()] });
        for number in 0..ENTRIES_FOR_SNAPSHOT {
            edit_users(&mut deployment, set_user("lasting", &[["on", "off"][number % 2]]));
        }
        for at in (0..3).chain(0..3) {
            restart(&mut deployment, at, Fate::Wiped);
            let node = deployment.node(at);
            assert!(node.state().users.get().get("lasting").is_some());
            let path = node.config().data_dir.as_ref().expect("it has one").join("cluster.log");
            let raft_log = node.process.host().read_file(&path).unwrap();
            assert!(
                !String::from_utf8_lossy(&raft_log).contains("ephemeral"),
                "it got all entries"
            );
        }
    });
}

/// Waits until every node accepts just these passwords.
fn wait_for_passwords(deployment: &mut Deployment, expected: &[&str]) {
    let agree = |deployment: &Deployment| {
        deployment.running().all(|node| {
            let users = node.state().users.get();
            let accepted = PASSWORDS.iter().filter(|it| users.authenticate(DEFAULT, it).is_some());
            accepted.eq(expected)
        })
    };
    deployment.wait(agree).unwrap_or_else(|error| panic!("not {expected:?} {error}"));
}

#[test]
fn a_rolling_restart_changes_the_password_and_undoes_no_command() {
    each_seed("password", 4, |seed| {
        let storage = [Storage::Snapshots, Storage::Log][seed as usize % 2];
        let settings = |password| vec![("requirepass", password)];
        let setup = Setup { settings: settings("old"), ..Setup::plain(3, Origin::Peers, storage) };
        let mut deployment = deploy(seed, setup);
        wait_for_passwords(&mut deployment, &["old"]);

        deployment.setup.settings = settings("new");
        for at in 0..2 {
            restart(&mut deployment, at, Fate::Stopped);
            wait_for_passwords(&mut deployment, &["old", "new"]);
        }
        restart(&mut deployment, 2, Fate::Stopped);
        wait_for_passwords(&mut deployment, &["new"]);

        edit_users(&mut deployment, set_user(DEFAULT, &["resetpass", ">commanded"]));
        restart(&mut deployment, 0, Fate::Crashed);
        deployment.setup.settings = settings("commanded");
        let added = deployment.add_machine();
        deployment.start(added);
        deployment.wait(Deployment::is_replicated).unwrap();
        wait_for_passwords(&mut deployment, &["commanded"]);
    });
}
