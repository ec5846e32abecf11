//! The clients of a source that take jobs from queues. One that pops a job just before a cutover cannot record that,
//! and the job is lost.

use velodrome_monitoring::names::printable;

use super::findings::Findings;
use super::hold::Server;

/// With a backlog, a worker is never blocked. But this is often its last command.
const POPS: [&str; 9] = [
    "blmove",
    "blmovem",
    "blmpop",
    "blpop",
    "brpop",
    "brpoplpush",
    "bzmpop",
    "bzpopmax",
    "bzpopmin",
];

/// A paragraph that names them; empty if there are none.
pub(super) fn describe(primaries: &[Server]) -> String {
    let mut found = Findings::default();
    for primary in primaries {
        let clients = primary.connect().and_then(|mut it| Ok(it.call(&["CLIENT", "LIST"])?));
        let Ok(clients) = clients else {
            return "The source refuses CLIENT LIST, so its workers are unknown.\n".into();
        };
        clients.lines().filter_map(worker).for_each(|(command, name)| found.add(command, name));
    }
    match found.is_empty() {
        true => String::new(),
        false => {
            format!("These clients are blocked on the source, or take jobs:\n{}", found.list())
        }
    }
}

/// The command and the name of the client in a line of CLIENT LIST, if it is a worker.
fn worker(line: &str) -> Option<(String, String)> {
    let field =
        |name: &str| line.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    let (command, address) = (field("cmd")?, field("addr")?);
    if !field("flags")?.contains('b') && !POPS.contains(&command) {
        return None;
    }
    let name = match field("name").unwrap_or_default() {
        "" => address.into(),
        name => format!("{name} at {address}"),
    };
    Some((printable(command.to_uppercase().as_bytes()), printable(name.as_bytes())))
}
