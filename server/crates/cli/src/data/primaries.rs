//! Import source: a running Redis, or each primary of a Redis Cluster in turn.

use serde::{Deserialize, Serialize};

use super::import::Source;
use super::keyspace::libraries;
use super::redis::{Redis, ScanPosition, copy_indexes, databases};
use super::server::{connect, source_error};
use super::sink::Sink;
use super::survey::Survey;
use super::topology::Topology;
use crate::Failure;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError};

/// Where an import can be resumed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The layout of the cluster, and the index of the primary in it.
    #[serde(default)]
    layout: String,
    #[serde(default)]
    primary: usize,
    #[serde(flatten)]
    scan: ScanPosition,
}

pub(super) struct Primaries {
    topology: Topology,
    pattern: String,
    /// The only database to import.
    database: Option<u64>,
    /// The keys that remained when the import began.
    keys: u64,
    /// The primary that is being read, and its index.
    current: Redis,
    index: usize,
    has_copied_definitions: bool,
}

impl Primaries {
    /// Resumes at `position`, unless slots have moved since then.
    pub(super) fn open(
        topology: Topology,
        pattern: Option<String>,
        database: Option<u64>,
        position: Option<Position>,
    ) -> Result<Self, Failure> {
        let (index, scan) = match position {
            Some(it) if it.layout == topology.layout() && it.primary < topology.primaries.len() => {
                (it.primary, Some(it.scan))
            }
            Some(_) => {
                eprintln!("The source's slots have moved since the checkpoint. Starting again.");
                (0, None)
            }
            None => (0, None),
        };
        let mut keys = 0;
        for primary in &topology.primaries[index..] {
            let counts = databases(&mut connect(&primary.url, &topology.tls)?)?;
            let wanted = counts.iter().filter(|it| database.is_none_or(|only| only == it.0));
            keys += wanted.map(|it| it.1).sum::<u64>();
        }
        let pattern = pattern.unwrap_or_else(|| "*".into());
        let connection = connect(&topology.primaries[index].url, &topology.tls)?;
        let current = Redis::new(connection, pattern.clone(), database, scan)?;
        Ok(Self {
            topology,
            pattern,
            database,
            keys,
            current,
            index,
            has_copied_definitions: false,
        })
    }

    /// Copies the function libraries and the search indexes.
    fn copy_definitions(&mut self, target: &mut dyn Sink) -> Result<(), Failure> {
        // Each primary of a cluster has libraries of its own, though usually the same.
        let mut texts = Vec::new();
        for index in 0..self.topology.primaries.len() {
            match libraries(&mut self.connect(index)?) {
                Ok(own) => {
                    let new: Vec<_> = own.into_iter().filter(|it| !texts.contains(it)).collect();
                    texts.extend(new);
                }
                Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => {
                    eprintln!(
                        "This user may not run FUNCTION DUMP, so function libraries are left out."
                    );
                    break;
                }
                // Only Redis 7.0 and later support functions.
                Err(RequestError::Rejected(_)) => {}
                Err(failure) => return Err(source_error(failure)),
            }
        }
        texts.iter().try_for_each(|text| target.library(text))?;
        // Only database 0 has search indexes.
        if self.database.is_none_or(|database| database == 0) {
            copy_indexes(&mut self.connect(0)?, target)?;
        }
        Ok(())
    }

    fn connect(&self, index: usize) -> Result<Connection, Failure> {
        connect(&self.topology.primaries[index].url, &self.topology.tls)
    }

    fn reconnect(&mut self, position: Option<ScanPosition>) -> Result<(), Failure> {
        let connection = self.connect(self.index)?;
        self.current = Redis::new(connection, self.pattern.clone(), self.database, position)?;
        Ok(())
    }
}

impl Source for Primaries {
    fn count(&self) -> u64 {
        self.keys
    }

    fn survey(&mut self, survey: &mut Survey) -> Result<(), Failure> {
        survey.inspect(&self.topology, &self.pattern, self.database)?;
        // The source may have closed the connection as idle.
        self.reconnect(Some(self.current.position().clone()))
    }

    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        if !std::mem::replace(&mut self.has_copied_definitions, true) {
            self.copy_definitions(target)?;
        }
        if self.current.copy_page(target)? {
            return Ok(true);
        }
        if self.index + 1 == self.topology.primaries.len() {
            return self.topology.require_unchanged().map(|()| false);
        }
        self.index += 1;
        self.reconnect(None).map(|()| true)
    }

    fn position(&self) -> Option<Position> {
        let scan = self.current.position().clone();
        Some(Position { layout: self.topology.layout(), primary: self.index, scan })
    }
}
