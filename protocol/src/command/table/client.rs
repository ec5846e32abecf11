//! CLIENT.

use crate::command::flags::{ADMIN, ANYTIME};
use crate::command::spec::Spec;
use crate::command::tokens::{Tokens, choice, integer, is, on_off, timeout_ms};
use crate::command::traits::{BEFORE_JOIN, INSPECTS, ON_SENTINEL_PORT, UNCOSTED};
use crate::command::{Command, CommandError, Decoded};
use crate::resp::Args;

use super::client_filter::{ClientFilter, ClientProperty, INVALID_ID};
use super::connection::client_name;

/// What a client wants to be told when its node is about to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointType {
    /// Where to go. A node has one address, whichever kind the client names.
    Address,
    /// `none`: only that it must connect again.
    None,
}

/// `CLIENT …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ClientCommand<'a> {
    /// `ID`
    Id,
    /// `INFO`
    Info,
    /// `GETNAME`
    GetName,
    /// `SETNAME name`. The name is validated; an empty one clears it.
    SetName { name: &'a [u8] },
    /// `SETINFO LIB-NAME|LIB-VER value`. The value is validated.
    SetInfo { attribute: ClientAttribute, value: &'a [u8] },
    /// `LIST [filter value]…`
    List(ClientFilter<'a>),
    /// `CAPA capability…`. Unknown capabilities are ignored.
    Capabilities { redirect: bool },
    /// `MAINT_NOTIFICATIONS ON|OFF [MOVING-ENDPOINT-TYPE type]`; `None` for `OFF`.
    MaintenanceNotices(Option<EndpointType>),
    /// `KILL filter value …`
    Kill(ClientFilter<'a>),
    /// `KILL addr:port`, the legacy form, which fails if no client matches.
    KillAddress { address: &'a [u8] },
    /// `REPLY ON|OFF|SKIP`
    Reply { mode: ReplyMode },
    /// `PAUSE milliseconds [WRITE|ALL]`
    Pause { timeout_ms: u64, writes_only: bool },
    /// `UNPAUSE`
    Unpause,
    /// `NO-EVICT ON|OFF`
    NoEvict { on: bool },
    /// `CONSISTENCY ONE|QUORUM|ALL|DEFAULT` (Velodrome extension). The server parses the level.
    Consistency { level: &'a [u8] },
    /// `NO-TOUCH ON|OFF`
    NoTouch { on: bool },
    /// `COST ON|OFF` (Velodrome extension).
    Cost { on: bool },
    /// `COST GET` (Velodrome extension).
    CostGet,
    /// `UNBLOCK id [TIMEOUT|ERROR]`
    Unblock { id: u64, with_error: bool },
    /// `THROTTLE id commands-per-second` (Velodrome extension).
    Throttle { id: u64, per_s: u32 },
    /// `TRACKING ON|OFF …`
    Tracking(Tracking<'a>),
    /// `CACHING YES|NO`; `None` for any other argument.
    Caching { yes: Option<bool> },
    /// `TRACKINGINFO`
    TrackingInfo,
    /// `GETREDIR`
    GetRedir,
}

/// `CLIENT TRACKING`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tracking<'a> {
    /// `ON`
    pub on: bool,
    /// `REDIRECT`: the client that receives the invalidation messages instead.
    pub redirect: Option<u64>,
    /// `BCAST`: invalidate keys whether or not the client has read them.
    pub broadcast: bool,
    /// `OPTIN`
    pub opt_in: bool,
    /// `OPTOUT`
    pub opt_out: bool,
    /// `NOLOOP`: send no invalidations for the client's own writes.
    pub no_loop: bool,
    /// The whole request; read its prefixes with [`Tracking::prefixes`].
    pub(super) args: Args<'a>,
}

impl<'a> Tracking<'a> {
    /// The `PREFIX` options, which restrict BCAST to matching keys.
    pub fn prefixes(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut tokens = Tokens::new(self.args, 3);
        std::iter::from_fn(move || {
            loop {
                let token = tokens.next()?;
                if is(token, "PREFIX") {
                    return tokens.next();
                }
                if is(token, "REDIRECT") {
                    tokens.next();
                }
            }
        })
    }
}

/// What `CLIENT SETINFO` sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAttribute {
    /// Name of the client library.
    LibName,
    /// Version of the client library.
    LibVersion,
}

/// The mode of `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// Send replies.
    On,
    /// Suppress all replies.
    Off,
    /// Suppress the reply to the next command.
    Skip,
}

/// The syntax of the filters of CLIENT LIST and CLIENT KILL.
macro_rules! filters {
    () => {
        "[ID client-id:int...] \
         [TYPE (client-type: NORMAL | MASTER | SLAVE | REPLICA | PUBSUB)] [USER user] \
         [ADDR addr] [LADDR laddr] [NAME name]@9.0.0 [FLAGS flags]@9.0.0 \
         [LIB-NAME lib-name]@9.0.0 [LIB-VER lib-ver]@9.0.0 [DB db:int]@9.0.0 [CAPA capa]@9.0.0 \
         [IP ip]@9.0.0 [SKIPME yes/no] [MAXAGE maxage:int]@7.4.0 [IDLE idle:int]@9.0.0 \
         [NOT-ID not-client-id:int...]@9.0.0 [NOT-TYPE not-client-type]@9.0.0 \
         [NOT-USER not-user]@9.0.0 [NOT-ADDR not-addr]@9.0.0 [NOT-LADDR not-laddr]@9.0.0 \
         [NOT-NAME not-name]@9.0.0 [NOT-FLAGS not-flags]@9.0.0 \
         [NOT-LIB-NAME not-lib-name]@9.0.0 [NOT-LIB-VER not-lib-ver]@9.0.0 \
         [NOT-DB not-db:int]@9.0.0 [NOT-CAPA not-capa]@9.0.0 [NOT-IP not-ip]@9.0.0"
    };
}

pub(super) const SUBCOMMANDS: &[Spec] = &[
    Spec::new("client|id", 2, ANYTIME, |_| Ok(Command::Client(ClientCommand::Id)))
        .doc("5.0.0", "Returns the ID of the current connection")
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN).and(INSPECTS)),
    Spec::new("client|info", 2, ANYTIME, |_| Ok(Command::Client(ClientCommand::Info)))
        .doc("6.2.0", "Returns information about the current connection")
        .tips(&["nondeterministic_output"])
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN)),
    Spec::new("client|getname", 2, ANYTIME, |_| Ok(Command::Client(ClientCommand::GetName)))
        .doc("2.6.9", "Returns the name of the current connection")
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN)),
    Spec::new("client|setname", 3, ANYTIME, |args| {
        Ok(Command::Client(ClientCommand::SetName { name: client_name(args.get(2))? }))
    })
    .doc("2.6.9", "Sets the name of the current connection")
    .syntax("connection-name")
    .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN)),
    Spec::new("client|setinfo", 4, ANYTIME, setinfo)
        .doc("7.2.0", "Records the name or version of the client library")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .syntax("(attr: LIB-NAME libname | LIB-VER libver)")
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN)),
    Spec::new("client|capa", -3, ANYTIME, |args| {
        Ok(Command::Client(ClientCommand::Capabilities {
            redirect: args.slice(2).iter().any(|it| is(it, "REDIRECT")),
        }))
    })
    .doc("8.0.0", "Records the capabilities of the client library")
    .syntax("capability...")
    .traits(BEFORE_JOIN),
    Spec::new("client|maint_notifications", -3, ANYTIME, maintenance_notices)
        .doc("8.0.0", "Asks for a MOVING message before the node stops")
        .syntax("(enabled: ON | OFF) [MOVING-ENDPOINT-TYPE type]")
        .traits(BEFORE_JOIN),
    Spec::new("client|list", -2, ANYTIME.and(ADMIN), list)
        .doc("2.4.0", "Lists the client connections that match all filters")
        .complexity("O(N) with N the number of connections")
        .tips(&["nondeterministic_output"])
        .syntax(filters!()),
    Spec::new("client|kill", -3, ANYTIME.and(ADMIN), kill)
        .doc("2.4.0", "Closes the client connections that match all filters")
        .complexity("O(N) with N the number of connections")
        .syntax(concat!("(filter: ip:port | (new-format: ", filters!(), "))")),
    Spec::new("client|reply", 3, ANYTIME, |args| {
        let modes = [("ON", ReplyMode::On), ("OFF", ReplyMode::Off), ("SKIP", ReplyMode::Skip)];
        Ok(Command::Client(ClientCommand::Reply { mode: choice(args.get(2), &modes)? }))
    })
    .doc("3.2.0", "Enables or suppresses replies on the current connection")
    .syntax("(on_off_skip: ON | OFF | SKIP)")
    .traits(BEFORE_JOIN),
    Spec::new("client|pause", -3, ANYTIME.and(ADMIN), pause)
        .doc("2.9.50", "Pauses all commands, or only writes, for a number of milliseconds")
        .syntax("timeout:int [mode: WRITE | ALL]@6.2.0"),
    Spec::new("client|unpause", 2, ANYTIME.and(ADMIN), |_| {
        Ok(Command::Client(ClientCommand::Unpause))
    })
    .doc("6.2.0", "Resumes the clients paused by CLIENT PAUSE")
    .complexity("O(N) with N the number of connections"),
    Spec::new("client|no-evict", 3, ANYTIME.and(ADMIN), |args| {
        Ok(Command::Client(ClientCommand::NoEvict { on: on_off(args.get(2))? }))
    })
    .doc("7.0.0", "Exempts the current connection from client eviction")
    .syntax("(enabled: ON | OFF)"),
    Spec::new("client|no-touch", 3, ANYTIME, |args| {
        Ok(Command::Client(ClientCommand::NoTouch { on: on_off(args.get(2))? }))
    })
    .doc("7.2.0", "Stops the connection's commands from updating LRU and LFU statistics")
    .syntax("(enabled: ON | OFF)")
    .traits(BEFORE_JOIN),
    Spec::new("client|consistency", 3, ANYTIME, |args| {
        Ok(Command::Client(ClientCommand::Consistency { level: args.get(2) }))
    })
    .doc("7.2.0", "Sets the consistency level of the connection's reads and writes")
    .syntax("(level: ONE | QUORUM | ALL | DEFAULT)")
    .traits(BEFORE_JOIN),
    Spec::new("client|cost", 3, ANYTIME, |args| {
        Ok(Command::Client(match args.get(2) {
            token if is(token, "GET") => ClientCommand::CostGet,
            token => ClientCommand::Cost { on: on_off(token)? },
        }))
    })
    .doc("7.2.0", "Profiles the connection's commands: which shards ran them, and for how long")
    .syntax("(action: ON | OFF | GET)")
    .traits(BEFORE_JOIN.and(UNCOSTED)),
    Spec::new("client|unblock", -3, ANYTIME.and(ADMIN), unblock)
        .doc("5.0.0", "Unblocks a client that is waiting in a blocking command")
        .syntax("client-id:int [timeout_error: TIMEOUT | ERROR]"),
    Spec::new("client|throttle", 4, ANYTIME.and(ADMIN), throttle)
        .doc("7.2.4", "Limits a connection's commands per second; 0 removes the limit")
        .syntax("client-id:int commands-per-second:int"),
    Spec::new("client|tracking", -3, ANYTIME, tracking)
        .doc("6.0.0", "Enables or disables invalidation messages for client-side caching")
        .syntax(
            "(status: ON | OFF) [REDIRECT client-id:int] [PREFIX prefix]... [BCAST] [OPTIN] \
             [OPTOUT] [NOLOOP]",
        ),
    Spec::new("client|trackinginfo", 2, ANYTIME, |_| {
        Ok(Command::Client(ClientCommand::TrackingInfo))
    })
    .doc("6.2.0", "Returns the connection's client-side caching settings")
    .traits(BEFORE_JOIN),
    Spec::new("client|caching", 3, ANYTIME, |args| {
        let yes = choice(args.get(2), &[("YES", true), ("NO", false)]).ok();
        Ok(Command::Client(ClientCommand::Caching { yes }))
    })
    .doc("6.0.0", "Controls whether the keys of the next command are tracked")
    .syntax("(mode: YES | NO)")
    .traits(BEFORE_JOIN),
    Spec::new("client|getredir", 2, ANYTIME, |_| Ok(Command::Client(ClientCommand::GetRedir)))
        .doc("6.0.0", "Returns the ID of the client that receives this connection's invalidations")
        .traits(BEFORE_JOIN),
    Spec::help("client|help", "5.0.0").traits(BEFORE_JOIN),
];

fn setinfo(args: Args<'_>) -> Decoded<'_> {
    let token = args.get(2);
    let (attribute, error) = if is(token, "LIB-NAME") {
        let text = "ERR lib-name cannot contain spaces, newlines or special characters.";
        (ClientAttribute::LibName, text)
    } else if is(token, "LIB-VER") {
        let text = "ERR lib-ver cannot contain spaces, newlines or special characters.";
        (ClientAttribute::LibVersion, text)
    } else {
        return Err(CommandError::with_argument("ERR Unrecognized option '{}'", token));
    };
    let value = client_name(args.get(3)).map_err(|_| CommandError::Static(error))?;
    Ok(Command::Client(ClientCommand::SetInfo { attribute, value }))
}

/// Decodes CLIENT LIST.
fn list(args: Args<'_>) -> Decoded<'_> {
    // Redis has an error of its own for this, its only form with IDs.
    if args.len() == 4 && is(args.get(2), "ID") && integer(args.get(3)).is_err() {
        return Err(CommandError::Static("ERR Invalid client ID"));
    }
    Ok(Command::Client(ClientCommand::List(ClientFilter::parse(args.slice(2), false)?)))
}

/// Decodes CLIENT KILL, in its legacy or its filter form.
fn kill(args: Args<'_>) -> Decoded<'_> {
    if args.len() == 3 {
        return Ok(Command::Client(ClientCommand::KillAddress { address: args.get(2) }));
    }
    let filter = ClientFilter::parse(args.slice(2), true)?;
    let is_invalid = |id| integer(id).is_ok_and(|id| id < 1);
    if filter
        .conditions()
        .any(|(it, _)| matches!(it, ClientProperty::Ids(ids) if ids.iter().any(is_invalid)))
    {
        return Err(INVALID_ID);
    }
    Ok(Command::Client(ClientCommand::Kill(filter)))
}

fn pause(args: Args<'_>) -> Decoded<'_> {
    let writes_only = match args.try_get(3) {
        None => false,
        Some(token) if is(token, "ALL") => false,
        Some(token) if is(token, "WRITE") => true,
        Some(_) => return Err(CommandError::Static("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    if args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    let timeout_ms = timeout_ms(args.get(2))?;
    Ok(Command::Client(ClientCommand::Pause { timeout_ms, writes_only }))
}

fn maintenance_notices(args: Args<'_>) -> Decoded<'_> {
    const ADDRESSES: [&str; 4] = ["INTERNAL-IP", "INTERNAL-FQDN", "EXTERNAL-IP", "EXTERNAL-FQDN"];
    let has_type = args.len() == 5 && is(args.get(3), "MOVING-ENDPOINT-TYPE");
    let endpoint = match has_type.then(|| args.get(4)) {
        None if args.len() == 3 => EndpointType::Address,
        Some(name) if ADDRESSES.iter().any(|it| is(name, it)) => EndpointType::Address,
        Some(name) if is(name, "NONE") => EndpointType::None,
        _ => return Err(CommandError::Syntax),
    };
    let wanted = on_off(args.get(2))?.then_some(endpoint);
    Ok(Command::Client(ClientCommand::MaintenanceNotices(wanted)))
}

fn unblock(args: Args<'_>) -> Decoded<'_> {
    let with_error = match args.try_get(3) {
        None => false,
        Some(token) if is(token, "TIMEOUT") => false,
        Some(token) if is(token, "ERROR") => true,
        Some(_) => {
            return Err(CommandError::Static(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
    };
    if args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    let id = integer(args.get(2))?.cast_unsigned();
    Ok(Command::Client(ClientCommand::Unblock { id, with_error }))
}

fn throttle(args: Args<'_>) -> Decoded<'_> {
    let expected =
        CommandError::Static("ERR expected commands per second, or 0 to remove the limit");
    let per_s = u32::try_from(integer(args.get(3))?).map_err(|_| expected)?;
    let id = integer(args.get(2))?.cast_unsigned();
    Ok(Command::Client(ClientCommand::Throttle { id, per_s }))
}

fn tracking(args: Args<'_>) -> Decoded<'_> {
    let mut tracking = Tracking {
        on: false,
        redirect: None,
        broadcast: false,
        opt_in: false,
        opt_out: false,
        no_loop: false,
        args,
    };
    let mut tokens = Tokens::new(args, 3);
    while let Some(token) = tokens.next() {
        if is(token, "REDIRECT") {
            let id = u64::try_from(tokens.integer()?).unwrap_or(u64::MAX);
            if tracking.redirect.replace(id).is_some() {
                return Err(CommandError::Static(
                    "ERR A client can only redirect to a single other client",
                ));
            }
        } else if is(token, "PREFIX") {
            tokens.value()?;
        } else if is(token, "BCAST") {
            tracking.broadcast = true;
        } else if is(token, "OPTIN") {
            tracking.opt_in = true;
        } else if is(token, "OPTOUT") {
            tracking.opt_out = true;
        } else if is(token, "NOLOOP") {
            tracking.no_loop = true;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    tracking.on = on_off(args.get(2))?;
    Ok(Command::Client(ClientCommand::Tracking(tracking)))
}
