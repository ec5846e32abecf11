//! ACL: users and their permissions.

use velodrome_acl::new_secret;
use velodrome_acl::permission::Context;
use velodrome_acl::user::{Selector, User, every_command};
use velodrome_acl::users::{Edit, Users};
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
        AclCommand::Users => out.bulks(users.iter().map(|user| user.name.as_bytes())),
        AclCommand::List => out.bulks(users.iter().map(|user| user.to_string())),
        AclCommand::GetUser { name } => match user(users, name) {
            Some(user) => describe(user, out),
            None => out.null(),
        },
        AclCommand::Cat { category: None } => out.bulks(CATEGORIES.iter()),
        AclCommand::Cat { category: Some(category) } => list_category(category, out),
        AclCommand::GenPass { bits } => match new_secret(usize::from(*bits).div_ceil(4)) {
            Ok(secret) => out.bulk_str(&secret),
            Err(error) => out.error(&format!("ERR {error}")),
        },
        AclCommand::DryRun { name, request } => dry_run(users, name, *request, session.db(), out),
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
    out.field("flags").set(user.flags().count());
    user.flags().for_each(|flag| out.bulk_str(flag));
    out.field("passwords").bulks(user.passwords());
    describe_selector(&user.root, out);
    if let Some(rate) = &user.rate {
        out.field("rate").integer(rate.per_s.get().into());
    }
    out.field("selectors").array(user.selectors.len());
    for selector in &user.selectors {
        out.map(selector_fields(selector));
        describe_selector(selector, out);
    }
}

fn selector_fields(selector: &Selector) -> usize {
    3 + usize::from(selector.databases_text().is_some())
}

fn describe_selector(selector: &Selector, out: &mut Encoder<'_>) {
    out.field("commands").bulk_str(&selector.commands_text());
    out.field("keys").bulk_str(&selector.keys_text());
    out.field("channels").bulk_str(&selector.channels_text());
    if let Some(rules) = selector.databases_text() {
        out.field("databases").bulk_str(&rules);
    }
}

fn list_category(category: &[u8], out: &mut Encoder<'_>) {
    let category = String::from_utf8_lossy(category).to_ascii_lowercase();
    if !CATEGORIES.contains(&&*category) {
        return out.error(&format!("ERR Unknown category '{category}'"));
    }
    let listed: Vec<_> = every_command().filter(|spec| spec.in_category(&category)).collect();
    out.bulks(listed.iter().map(|spec| spec.full_name));
}

/// ACL DRYRUN: whether a user may run a request in the caller's database.
fn dry_run(users: &Users, name: &[u8], request: Args<'_>, db: u8, out: &mut Encoder<'_>) {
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
    let Err(denial) = user.authorize(spec, request, db, Context::TopLevel) else { return out.ok() };
    out.bulk_str(&format!("This user has no permissions to {}", denial.action()));
}
