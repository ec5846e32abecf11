//! Asks the node, in a thread of its own: the screen answers keys even if the node does not.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use velodrome_monitoring::sample::{Reading, Sample};

use crate::Stop;
use crate::connection::{Connection, Failure, Node};
use crate::top::lists::{List, Lists, Tab};

/// What the screen is told.
pub(super) enum Update {
    Sample(Box<Sample>),
    List(Tab, List),
    /// The node does not answer, and why. It is asked again.
    Silent(String),
}

/// A connection with what the node said last.
pub(super) struct Feed {
    connection: Connection,
    before: Reading,
    lists: Lists,
    /// Version, driver and the like.
    pub(super) about: String,
}

impl Feed {
    pub(super) fn open(node: &Node) -> Result<Self, Stop> {
        let mut connection = node.open()?;
        let before = read(&mut connection)?;
        let info = connection.ask(&["INFO", "server"])?;
        let field =
            |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let (version, driver) = (field("velodrome_version"), field("multiplexing_api"));
        let about = format!(
            "velodrome {}  {}  {}",
            version.unwrap_or_default(),
            node.address().unwrap_or_default(),
            driver.unwrap_or_default()
        );
        Ok(Self { connection, before, lists: Lists::default(), about })
    }

    /// What has happened since the last call.
    pub(super) fn sample(&mut self) -> Result<Sample, Stop> {
        let now = read(&mut self.connection)?;
        let sample = Sample::between(&self.before, &now);
        self.before = now;
        Ok(sample)
    }

    fn list(&mut self, tab: Tab) -> Result<List, Failure> {
        self.lists.ask(&mut self.connection, tab)
    }

    /// Asks for a sample and the current list once each interval, and at once for a list that `tabs`
    /// names. Ends with the screen.
    pub(super) fn follow(
        self,
        node: &Node,
        interval: Duration,
        tabs: &Receiver<Tab>,
        updates: &Sender<Update>,
    ) {
        let (mut feed, mut tab) = (Some(self), Tab::default());
        let mut next = Instant::now();
        loop {
            let is_due = match tabs.recv_timeout(next.saturating_duration_since(Instant::now())) {
                Ok(wanted) => {
                    tab = wanted;
                    false
                }
                Err(RecvTimeoutError::Timeout) => true,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if is_due {
                next = Instant::now() + interval;
            }
            let told = match feed.take() {
                Some(feed) => Ok(feed),
                None => Feed::open(node),
            };
            let told = told.and_then(|mut feed| {
                let sample = if is_due { Some(feed.sample()?) } else { None };
                let list = feed.list(tab)?;
                Ok((feed, sample, list))
            });
            let sent = match told {
                Ok((asked, sample, list)) => {
                    feed = Some(asked);
                    let sample = sample.map(|sample| updates.send(Update::Sample(sample.into())));
                    sample.unwrap_or(Ok(())).and_then(|()| updates.send(Update::List(tab, list)))
                }
                Err(Stop { text, .. }) => updates.send(Update::Silent(text)),
            };
            if sent.is_err() {
                return;
            }
        }
    }
}

fn read(connection: &mut Connection) -> Result<Reading, Stop> {
    Ok(serde_json::from_str(&connection.ask(&["GAUGES"])?)?)
}
