//! The Redis or Valkey that an export writes to: what it can hold, and how keys get there.

use velodrome_commands::file::{Dialect, RdbWriter, module_type};
use velodrome_commands::module_types;
use velodrome_protocol::resp::{Value, encode_command};

use crate::connection::{Connection, RequestError, TlsOptions, info_field, text_of};
use crate::data::hold::{Servers, release_replicas};
use crate::data::incompatible::Incompatible;
use crate::data::items::{Item, NamedItem, UNREADABLE_PAYLOAD};
use crate::data::keyspace::shown_key;
use crate::data::redis::databases;
use crate::data::replicas;
use crate::data::server::{Url, locate};
use crate::table::number;
use crate::{Failure, usage_error};

pub(super) struct Target {
    pub(super) connection: Connection,
    pub(super) dialect: Dialect,
    converter: RdbWriter,
    /// The types of modules that it has.
    modules: Vec<&'static str>,
    evictions_before: u64,
}

impl Target {
    pub(super) fn open(url: &Url, tls: &TlsOptions) -> Result<Self, Failure> {
        let mut connection = locate(url, tls, target_error)?.connection;
        let info = connection.call(&["INFO"]).map_err(target_error)?;
        if info_field(&info, "cluster_enabled") == Some("1") {
            return Err(usage_error(
                "the target is part of a Redis Cluster, which an export cannot fill",
            ));
        }
        let dialect = match has_command(&mut connection, "HPEXPIREAT")? {
            true if info_field(&info, "valkey_version").is_some() => Dialect::Valkey,
            true => Dialect::Redis8,
            false => Dialect::Redis7,
        };
        let names =
            |list: &Value<'_>| list.items().iter().map(|it| text_of(it.field("name")?)).collect();
        // A server that refuses the command is taken to have none. Valkey's module is "json" where Redis's is "ReJSON".
        let loaded: Vec<String> =
            connection.call_with(&["MODULE", "LIST"], names).unwrap_or_default();
        let is_loaded = |module: &str| {
            loaded.iter().any(|it| module.to_lowercase().ends_with(&it.to_lowercase()))
        };
        let modules = module_types().filter(|it| is_loaded(it.1)).map(|it| it.0).collect();
        let (converter, evictions_before) = (RdbWriter::new(dialect), evictions(&info));
        Ok(Self { connection, dialect, converter, modules, evictions_before })
    }

    pub(super) fn require_empty(&mut self) -> Result<(), Failure> {
        match databases(&mut self.connection)?.iter().map(|it| it.1).sum() {
            0 => Ok(()),
            keys => {
                Err(format!("the target has {} keys: pass --replace to delete them", number(keys))
                    .into())
            }
        }
    }

    /// Ends the hold that an earlier cutover has left on its replicas.
    pub(super) fn open_replicas(&mut self, url: &Url, tls: &TlsOptions) -> Result<(), Failure> {
        release_replicas(&mut self.connection, || {
            let mut servers = Servers::default();
            replicas::find(locate(url, tls, target_error)?, tls, &mut servers)?;
            Ok(servers.replicas)
        })
    }

    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<(), Failure> {
        self.connection.call_with(args, |_| Some(())).map_err(target_error)
    }

    pub(super) fn holds_every_value(&self) -> bool {
        self.modules.len() == module_types().len() && self.dialect != Dialect::Redis7
    }

    /// Notes a key that it cannot hold as it is. Returns whether it can hold it in some way.
    pub(super) fn admit(
        &mut self,
        database: u64,
        name: &[u8],
        item: &Item,
        found: &mut Incompatible,
    ) -> bool {
        if module_type(&item.payload).is_some_and(|it| !self.modules.contains(&it.as_str())) {
            found.admit_key(database, name, &item.payload);
            return false;
        }
        if self.converter.loses_field_ttls(&item.payload) {
            found.admit("TTLs of hash fields".into(), shown_key(database, name));
        }
        true
    }

    /// Replaces or deletes these keys.
    pub(super) fn write(
        &mut self,
        database: u64,
        items: &[NamedItem],
        found: &mut Incompatible,
    ) -> Result<(), Failure> {
        self.connection.select(database).map_err(target_error)?;
        let mut requests = Vec::new();
        for (name, item) in items {
            match item.as_ref().filter(|it| self.admit(database, name, it, found)) {
                Some(item) => {
                    let payload =
                        self.converter.payload(&item.payload).ok_or(UNREADABLE_PAYLOAD)?;
                    let at_ms = item.expires_at_ms.unwrap_or(0).to_string();
                    let args: [&[u8]; 6] =
                        [b"RESTORE", name, at_ms.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
                    encode_command(&mut requests, &args);
                }
                None => encode_command(&mut requests, &[b"UNLINK", name]),
            }
        }
        self.connection.send(&requests).map_err(target_error)?;
        items.iter().try_for_each(|(name, _)| {
            self.connection.receive(|_| Some(())).map_err(|error| {
                let Failure { code, text } = target_error(error);
                Failure::new(code, format!("cannot write {}: {text}", shown_key(database, name)))
            })
        })
    }

    /// Fails if it has evicted keys since it was opened.
    pub(super) fn check_evictions(&mut self) -> Result<(), Failure> {
        let info = self.connection.call(&["INFO", "stats"]).map_err(target_error)?;
        match evictions(&info).saturating_sub(self.evictions_before) {
            0 => Ok(()),
            keys => {
                Err(format!("the target has evicted {} keys: raise its maxmemory", number(keys))
                    .into())
            }
        }
    }
}

fn evictions(info: &str) -> u64 {
    info_field(info, "evicted_keys").and_then(|it| it.parse().ok()).unwrap_or(0)
}

pub(super) fn has_command(connection: &mut Connection, name: &str) -> Result<bool, Failure> {
    let has_entry = |reply: &Value<'_>| Some(matches!(reply.items(), [Value::Array(_)]));
    connection.call_with(&["COMMAND", "INFO", name], has_entry).map_err(target_error)
}

pub(super) fn target_error(failure: RequestError) -> Failure {
    match failure {
        RequestError::Io { address, error } => usage_error(format!("cannot reach Redis at {address}: {error}")),
        RequestError::Rejected(text) if text.starts_with("NOAUTH") || text.starts_with("WRONGPASS") => {
            "the target requires a valid password: set VELODROME_EXPORT_URL to redis://:PASSWORD@HOST".into()
        }
        RequestError::Rejected(text) if text.starts_with("NOREPLICAS") => {
            "the target refuses writes, as after a cutover: run CONFIG SET min-replicas-to-write 0 there".into()
        }
        RequestError::Rejected(text) => format!("the target rejected a command: {text}").into(),
    }
}
