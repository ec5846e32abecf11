//! Search indexes: `FT.*`. The options of `FT.CREATE` and `FT.SEARCH` depend on the index, so the
//! search crate parses them.

use crate::command::flags::{DENYOOM, Flags, NO_MULTI, NOSCRIPT, READONLY, WRITE};
use crate::command::spec::Spec;
use crate::command::tokens::ends_with_option;
use crate::command::{Command, Decoded, Order};
use crate::resp::Args;

/// `FT.…`
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum SearchCommand<'a> {
    /// `FT._LIST`
    List,
    /// `FT.CREATE index definition…`
    Create { index: &'a [u8], definition: Args<'a> },
    /// `FT.SEARCH index query option…`; `query` includes the options.
    Search { index: &'a [u8], query: Args<'a> },
    /// `FT.INFO index`
    Info { index: &'a [u8] },
    /// `FT.DROPINDEX index [DD]`
    Drop { index: &'a [u8], deletes_documents: bool },
}

/// A search is no point in time, and a definition cannot be rolled back.
const FLAGS: Flags = NOSCRIPT.and(NO_MULTI);

pub(super) const SPECS: &[Spec] = &[
    Spec::new("ft.create", -2, FLAGS.and(WRITE).and(DENYOOM), |args| {
        Ok(Command::Search(SearchCommand::Create { index: args.get(1), definition: args.slice(2) }))
    })
    .doc("8.0.0", "Creates a search index over hashes or JSON documents")
    .complexity("O(1); the existing keys are indexed in the background")
    .syntax(
        "index [ON (type: HASH | JSON)] [PREFIX (prefixes: count:int prefix...)] \
         [SCORE score:double] [STOPWORDS (stopwords: count:int word...)] SCHEMA field...",
    )
    .ordered(Order::FENCE),
    Spec::new("ft.search", -3, FLAGS.and(READONLY), |args| {
        Ok(Command::Search(SearchCommand::Search { index: args.get(1), query: args.slice(2) }))
    })
    .doc("8.0.0", "Returns the documents that pass a filter, or the nearest neighbours of a vector")
    .complexity("O(N) with N the number of documents, or of those that have the required tags")
    .syntax(
        "index query [NOCONTENT] [RETURN (fields: count:int field...)] \
         [SORTBY (sortby: field [order: ASC | DESC])] [LIMIT (limit: offset:int num:int)] \
         [TIMEOUT milliseconds:int] [PARAMS (params: count:int name-value...)] \
         [DIALECT dialect:int]",
    ),
    Spec::new("ft.info", 2, FLAGS.and(READONLY), |args| {
        Ok(Command::Search(SearchCommand::Info { index: args.get(1) }))
    })
    .doc("8.0.0", "Returns the definition and the size of a search index")
    .complexity("O(N) with N the number of documents")
    .syntax("index"),
    Spec::new("ft.dropindex", -2, FLAGS.and(WRITE), drop_index)
        .doc("8.0.0", "Deletes a search index, and with DD its documents")
        .complexity("O(1), or O(N) with N the number of deleted documents")
        .categories(&["search", "dangerous"])
        .syntax("index [DD]")
        .ordered(Order::FENCE),
    Spec::new("ft._list", 1, FLAGS.and(READONLY), |_| Ok(Command::Search(SearchCommand::List)))
        .doc("8.0.0", "Returns the names of all search indexes"),
];

fn drop_index(args: Args<'_>) -> Decoded<'_> {
    let deletes_documents = ends_with_option(args, 2, "DD")?;
    Ok(Command::Search(SearchCommand::Drop { index: args.get(1), deletes_documents }))
}
