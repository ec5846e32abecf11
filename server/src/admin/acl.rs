//! ACL: users and their permissions.

use velodrome_access::new_secret;
use velodrome_access::permission::Context;
use velodrome_access::user::{Selector, User, every_command};
use velodrome_access::users::{Edit, Users};
use velodrome_protocol::command::{AclCommand, CATEGORIES, Spec, find};
use velodrome_protocol::resp::{Args, Encoder};

use crate::session::Session;
use crate::shard::Shard;

/// Runs an ACL subcommand on the client's own shard.
pub(super) fn acl(
    shard: &Shard,
    session: &mut Session,
    command: &AclCommand<'_>,
    out: &mut Encoder<'_>,
) {
    // Not the shard's copy, which lacks changes made earlier in the same transaction.
    let users = &shard.env.node_state.users.get();
    match command {
        AclCommand::WhoAmI => out.bulk_str(session.user().map_or("", |user| &user.name)),
        AclCommand::Users => {
            out.array(users.iter().len());
            users.iter().for_each(|user| out.bulk_str(&user.name));
        }
        AclCommand::List => {
            out.array(users.iter().len());
            users.iter().for_each(|user| out.bulk_str(&user.to_string()));
        }
        AclCommand::GetUser { name } => match user(users, name) {
            Some(user) => describe(user, out),
            None => out.null(),
        },
        AclCommand::Cat { category: None } => {
            out.array(CATEGORIES.len());
            CATEGORIES.iter().for_each(|category| out.bulk_str(category));
        }
        AclCommand::Cat { category: Some(category) } => list_category(category, out),
        AclCommand::GenPass { bits } => match new_secret(usize::from(*bits).div_ceil(4)) {
            Ok(secret) => out.bulk_str(&secret),
            Err(error) => out.error(&format!("ERR {error}")),
        },
        AclCommand::DryRun { name, request } => dry_run(users, name, *request, out),
        AclCommand::Act { name } => shard.worker.act_as(session, name, out),
        _ => match Edit::of(command) {
            Some(edit) => match shard.env.node_state.users.edit(&edit) {
                Ok(done) => done.write(out),
                Err(reason) => out.error(&format!("ERR {reason}")),
            },
            None => unreachable!("{command:?} concerns every shard"),
        },
    }
}

fn user<'a>(users: &'a Users, name: &[u8]) -> Option<&'a User> {
    users.get(std::str::from_utf8(name).ok()?).map(|user| &**user)
}

fn describe(user: &User, out: &mut Encoder<'_>) {
    out.map(3 + selector_fields(&user.root) + usize::from(user.rate.is_some()));
    out.bulk_str("flags");
    out.set(user.flags().count());
    user.flags().for_each(|flag| out.bulk_str(flag));
    out.bulk_str("passwords");
    out.array(user.passwords().len());
    user.passwords().for_each(|password| out.bulk_str(&password));
    describe_selector(&user.root, out);
    if let Some(rate) = &user.rate {
        out.bulk_str("rate");
        out.integer(rate.per_s.get().into());
    }
    out.bulk_str("selectors");
    out.array(user.selectors.len());
    for selector in &user.selectors {
        out.map(selector_fields(selector));
        describe_selector(selector, out);
    }
}

fn selector_fields(selector: &Selector) -> usize {
    3 + usize::from(selector.databases_text().is_some())
}

fn describe_selector(selector: &Selector, out: &mut Encoder<'_>) {
    let fields = [
        ("commands", selector.commands_text()),
        ("keys", selector.keys_text()),
        ("channels", selector.channels_text()),
    ];
    for (name, rules) in
        fields.into_iter().chain(selector.databases_text().map(|rules| ("databases", rules)))
    {
        out.bulk_str(name);
        out.bulk_str(&rules);
    }
}

fn list_category(category: &[u8], out: &mut Encoder<'_>) {
    let category = String::from_utf8_lossy(category).to_ascii_lowercase();
    if !CATEGORIES.contains(&&*category) {
        return out.error(&format!("ERR Unknown category '{category}'"));
    }
    let listed: Vec<_> = every_command().filter(|spec| spec.in_category(&category)).collect();
    out.array(listed.len());
    listed.iter().for_each(|spec| out.bulk_str(spec.full_name));
}

/// ACL DRYRUN: whether a user may run a request.
fn dry_run(users: &Users, name: &[u8], request: Args<'_>, out: &mut Encoder<'_>) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let Some(user) = user(users, name) else {
        return out.error(&format!("ERR User '{}' not found", text(name)));
    };
    if find(request.get(0)).is_none() {
        return out.error(&format!("ERR Command '{}' not found", text(request.get(0))));
    }
    let spec = match Spec::of(request) {
        Ok(spec) => spec,
        Err(error) => return out.error(&error.to_string()),
    };
    let Err(denial) = user.authorize(spec, request, 0, Context::TopLevel) else { return out.ok() };
    out.bulk_str(&format!("This user has no permissions to {}", denial.action()));
}
