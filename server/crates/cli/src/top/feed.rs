//! Polls the node on a separate thread, so that the UI stays responsive when the node does not.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use velodrome_monitoring::sample::{MetricsReading, Sample};

use crate::Failure;
use crate::connection::{Connection, NodeOptions, info_field};
use crate::top::lists::{List, Lists, Tab};

/// A message from the polling thread to the UI.
pub(super) enum Update {
    Sample(Box<Sample>),
    List(Tab, List),
    /// Polling failed with this error. It is retried.
    PollFailed(String),
}

/// A connection, with the previous reading from which rates are computed.
pub(super) struct Feed {
    connection: Connection,
    previous: MetricsReading,
    lists: Lists,
    /// The header line: version, address and I/O driver.
    pub(super) title: String,
}

impl Feed {
    pub(super) fn open(node: &NodeOptions) -> Result<Self, Failure> {
        let mut connection = node.open()?;
        let previous = read(&mut connection)?;
        let info = connection.call(&["INFO", "server"])?;
        let field = |name| info_field(&info, name).unwrap_or_default();
        let (version, driver) = (field("velodrome_version"), field("multiplexing_api"));
        let title =
            format!("velodrome {version}  {}  {driver}", node.address().unwrap_or_default());
        Ok(Self { connection, previous, lists: Lists::default(), title })
    }

    /// Returns the metrics for the interval since the previous call.
    pub(super) fn sample(&mut self) -> Result<Sample, Failure> {
        let now = read(&mut self.connection)?;
        let sample = Sample::between(&self.previous, &now);
        self.previous = now;
        Ok(sample)
    }

    /// Polls a sample and the current tab's list once per interval, and the list immediately when
    /// `tabs` delivers a tab switch. Returns when the UI exits.
    pub(super) fn poll(
        self,
        node: &NodeOptions,
        interval: Duration,
        tabs: &Receiver<Tab>,
        updates: &Sender<Update>,
    ) {
        let (mut feed, mut tab) = (Some(self), Tab::default());
        let mut next = Instant::now();
        loop {
            let switch = tabs.recv_timeout(next.saturating_duration_since(Instant::now()));
            match switch {
                Ok(selected) => tab = selected,
                Err(RecvTimeoutError::Timeout) => next = Instant::now() + interval,
                Err(RecvTimeoutError::Disconnected) => return,
            }
            // Sending fails only after the UI has exited, which also disconnects `tabs`.
            let send = |update| _ = updates.send(update);
            let polled = feed.take().map_or_else(|| Feed::open(node), Ok).and_then(|mut feed| {
                let sample = switch.is_err().then(|| feed.sample()).transpose()?;
                let list = feed.lists.fetch(&mut feed.connection, tab)?;
                sample.into_iter().for_each(|sample| send(Update::Sample(sample.into())));
                send(Update::List(tab, list));
                Ok(feed)
            });
            feed = polled.map_err(|failure| send(Update::PollFailed(failure.text))).ok();
        }
    }
}

fn read(connection: &mut Connection) -> Result<MetricsReading, Failure> {
    Ok(serde_json::from_str(&connection.call(&["GAUGES"])?)?)
}
