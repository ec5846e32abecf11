//! The ACL check of a command, whether a client, `EXEC` or a script issues it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::Args;

use crate::selector::Denied;
use crate::user::User;

/// Where a command is checked. Redis words its error and its entry in `ACL LOG` by that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Context {
    /// A client sends it outside a transaction.
    TopLevel,
    /// A client queues it after `MULTI`.
    Multi,
    /// `EXEC` is about to run it. It was allowed when it was queued.
    Exec,
    /// A script calls it.
    Script,
}

/// What a user was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The command itself.
    Command,
    /// A key.
    Key,
    /// A channel.
    Channel,
    /// A database.
    Database,
    /// Logging in.
    Auth,
}

/// A denied request.
#[derive(Clone, Debug)]
pub struct Denial {
    /// The kind of `object`.
    pub reason: Reason,
    /// Where it was checked.
    pub context: Context,
    /// The command, key, channel or database that was denied.
    pub object: Vec<u8>,
    /// The user who was denied.
    pub user: Arc<str>,
    /// The command that the user tried to run.
    pub command: &'static str,
}

impl User {
    /// Checks whether the user may run a request in database `db`. Its arity must be valid.
    ///
    /// # Errors
    /// The denial, which is not on record yet.
    #[inline]
    pub fn authorize(
        &self,
        spec: &'static Spec,
        args: Args<'_>,
        db: u8,
        context: Context,
    ) -> Result<(), Box<Denial>> {
        self.check(spec, args, db).map_err(|denied| self.denial(spec, denied, context))
    }

    /// Checks whether the user may run a request on all keys of database 0 that begin with one of
    /// these prefixes, reading or writing them.
    ///
    /// # Errors
    /// The denial, which is not on record yet.
    pub fn authorize_prefixes(
        &self,
        (spec, args): (&'static Spec, Args<'_>),
        prefixes: &[Vec<u8>],
        writes: bool,
    ) -> Result<(), Box<Denial>> {
        let checked = self.check_selectors(|selector| {
            selector.check(spec, args, 0)?;
            let denied = prefixes.iter().find(|prefix| !selector.allows_prefix(prefix, writes));
            denied.map_or(Ok(()), |prefix| Err(Denied::Key(prefix)))
        });
        checked.map_err(|denied| self.denial(spec, denied, Context::TopLevel))
    }

    #[cold]
    fn denial(&self, spec: &'static Spec, denied: Denied<'_>, context: Context) -> Box<Denial> {
        let (reason, object) = match denied {
            Denied::Command => (Reason::Command, spec.full_name.into()),
            Denied::Key(key) => (Reason::Key, key.into()),
            Denied::Channel(channel) => (Reason::Channel, channel.into()),
            Denied::Database(db) => (Reason::Database, db.to_string().into()),
        };
        let (user, command) = (self.name.clone(), spec.full_name);
        Box::new(Denial { reason, context, object, user, command })
    }
}

impl Context {
    /// Its name in `ACL LOG`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi | Self::Exec => "multi",
            Self::Script => "lua",
        }
    }
}

impl Reason {
    /// Its name in `ACL LOG` and in the audit log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
            Self::Auth => "auth",
        }
    }
}

impl Denial {
    /// The error reply.
    #[must_use]
    pub fn error(&self) -> String {
        use Reason::{Auth, Channel, Command, Database, Key};
        const ONE_OF_CHANNELS: &str = "access one of the channels used as arguments";
        match self.context {
            Context::TopLevel | Context::Multi => {
                let what = match self.reason {
                    Key => "access one of the keys used as arguments".to_owned(),
                    Channel => ONE_OF_CHANNELS.to_owned(),
                    Command | Database | Auth => self.action(),
                };
                format!("NOPERM this user has no permissions to {what}")
            }
            Context::Exec => format!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and \
                 the EXEC call. This command is no longer allowed for the following reason: no \
                 permission to {}",
                match self.reason {
                    Command | Auth => "execute the command or subcommand",
                    Key => "touch the specified keys",
                    Channel => ONE_OF_CHANNELS,
                    Database => "access the database",
                }
            ),
            Context::Script => format!(
                "ERR The user executing the script can't {}",
                match self.reason {
                    Command | Auth => "run this command or subcommand",
                    Key => "access at least one of the keys mentioned in the command arguments",
                    Channel => "publish to the channel mentioned in the command",
                    Database => "use this database",
                }
            ),
        }
    }

    /// What the user may not do, in the words of `ACL DRYRUN`.
    #[must_use]
    pub fn action(&self) -> String {
        let object = String::from_utf8_lossy(&self.object);
        match self.reason {
            Reason::Command | Reason::Auth => format!("run the '{object}' command"),
            Reason::Key | Reason::Channel => {
                format!("access the '{object}' {}", self.reason.name())
            }
            Reason::Database => format!("access database {object}"),
        }
    }
}
