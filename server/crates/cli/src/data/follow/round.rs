//! Requests to the node that share one round trip, whatever their databases.

use velodrome_protocol::resp::{Value, encode_command};

use crate::connection::{Connection, RequestError};

#[derive(Default)]
pub(super) struct Round {
    requests: Vec<u8>,
    /// The database that the requests so far have selected.
    database: Option<u64>,
    /// For each request, whether it is a SELECT, whose reply the caller does not see.
    is_select: Vec<bool>,
}

impl Round {
    pub(super) fn push(&mut self, database: u64, args: &[&[u8]]) {
        self.select(database);
        encode_command(&mut self.requests, args);
        self.is_select.push(false);
    }

    pub(super) fn push_encoded(&mut self, database: u64, requests: &[u8], commands: usize) {
        self.select(database);
        self.requests.extend_from_slice(requests);
        self.is_select.extend(std::iter::repeat_n(false, commands));
    }

    fn select(&mut self, database: u64) {
        if self.database.replace(database) != Some(database) {
            encode_command(&mut self.requests, &[b"SELECT", database.to_string().as_bytes()]);
            self.is_select.push(true);
        }
    }

    /// Returns the converted replies, or the first error.
    pub(super) fn run<T>(
        self,
        node: &mut Connection,
        mut parse: impl FnMut(&Value<'_>) -> T,
    ) -> Result<Vec<T>, RequestError> {
        node.send(&self.requests)?;
        let (mut replies, mut rejection) = (Vec::with_capacity(self.is_select.len()), None);
        for is_select in self.is_select {
            match node.receive(|reply| Some((!is_select).then(|| parse(reply)))) {
                Ok(reply) => replies.extend(reply),
                Err(error @ RequestError::Rejected(_)) => _ = rejection.get_or_insert(error),
                Err(error) => return Err(error),
            }
        }
        rejection.map_or(Ok(replies), Err)
    }

    /// Sends MULTI, and returns the round for [`Round::exec`]. It waits for the reply, because the commands would
    /// run one by one if the node rejected it.
    pub(super) fn multi(node: &mut Connection, database: u64) -> Result<Self, RequestError> {
        let mut round = Self::default();
        round.push(database, &[b"MULTI"]);
        round.run(node, |_| ())?;
        Ok(Self { database: Some(database), ..Self::default() })
    }

    /// Passes the results to `parse`. Returns `None` if a watched key has changed.
    pub(super) fn exec<T>(
        mut self,
        node: &mut Connection,
        parse: impl FnOnce(&mut dyn Iterator<Item = &Value<'_>>) -> Option<T>,
    ) -> Result<Option<T>, RequestError> {
        encode_command(&mut self.requests, &[b"EXEC"]);
        node.send(&self.requests)?;
        // Unlike EXECABORT, the reply to a command that was not queued has the reason.
        let mut rejection = None;
        for _ in &self.is_select {
            match node.receive(|_| Some(())) {
                Err(error @ RequestError::Rejected(_)) => _ = rejection.get_or_insert(error),
                queued => queued?,
            }
        }
        let results = node.receive(|reply| match reply {
            Value::Null => Some(None),
            _ => {
                let results = reply.items().iter().zip(&self.is_select);
                parse(&mut results.filter(|(_, is_select)| !**is_select).map(|it| it.0)).map(Some)
            }
        });
        results.map_err(|error| rejection.unwrap_or(error))
    }
}
