//! Requests that the user spells out: `--command '9*HSET user:__key__ name __data__'`.

use velodrome_protocol::resp::{encode_command, inline_words};

use crate::limits::TEMPLATE_COMMANDS_MAX;

/// One or several Redis commands that are sent together and count as one request.
#[derive(Clone, Debug)]
pub struct Template {
    /// Its share of all requests, relative to the other templates.
    pub weight: u32,
    /// The names of its commands, for reports.
    pub name: String,
    commands: Vec<Vec<Word>>,
}

type Word = Vec<Piece>;

#[derive(Clone, Debug)]
enum Piece {
    Text(Vec<u8>),
    Placeholder(Placeholder),
}

/// What is filled in for each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placeholder {
    /// The request's key.
    Key,
    /// The value of that key.
    Data,
    /// A new random number below the number of keys.
    Random,
}

const PLACEHOLDERS: [(&[u8], Placeholder); 3] = [
    (b"__key__", Placeholder::Key),
    (b"__data__", Placeholder::Data),
    (b"__rand__", Placeholder::Random),
];

/// After these, a server no longer sends one reply for each command.
const STREAMING_COMMANDS: [&str; 6] =
    ["subscribe", "psubscribe", "ssubscribe", "monitor", "sync", "psync"];

impl Template {
    /// Parses `[WEIGHT*]COMMAND ARG… [; COMMAND ARG…]…`, with the quoting of redis-cli.
    pub fn parse(text: &str) -> Result<Template, String> {
        let weighted = text
            .split_once('*')
            .and_then(|(weight, rest)| Some((weight.trim().parse::<u16>().ok()?, rest)));
        let (weight, text) = weighted.unwrap_or((1, text));
        let words = inline_words(text.as_bytes()).ok_or("a quote is not closed")?;
        let commands: Vec<&[Vec<u8>]> =
            words.split(|word| word == b";").filter(|it| !it.is_empty()).collect();
        if weight == 0 || !(1..=TEMPLATE_COMMANDS_MAX).contains(&commands.len()) {
            return Err(format!(
                "expected 1 to {TEMPLATE_COMMANDS_MAX} commands and a weight above 0, such as '9*GET __key__'"
            ));
        }
        let names: Vec<String> = commands
            .iter()
            .map(|words| String::from_utf8_lossy(&words[0]).to_lowercase())
            .collect();
        if let Some(name) = names.iter().find(|name| STREAMING_COMMANDS.contains(&name.as_str())) {
            return Err(format!("{name} has no single reply to wait for"));
        }
        let commands = commands
            .iter()
            .map(|words| words.iter().map(|word| pieces_of(word)).collect())
            .collect();
        Ok(Template { weight: weight.into(), name: names.join("+"), commands })
    }

    /// How many replies it gets.
    pub fn reply_count(&self) -> u8 {
        self.commands.len() as u8
    }

    /// Appends its commands to `out`. `fill` appends the bytes of a placeholder to a word.
    pub fn encode(&self, mut fill: impl FnMut(Placeholder, &mut Vec<u8>), out: &mut Vec<u8>) {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for command in &self.commands {
            for word in command {
                let start = bytes.len();
                for piece in word {
                    match piece {
                        Piece::Text(text) => bytes.extend_from_slice(text),
                        Piece::Placeholder(placeholder) => fill(*placeholder, &mut bytes),
                    }
                }
                spans.push(start..bytes.len());
            }
            encode_command(out, &spans.drain(..).map(|span| &bytes[span]).collect::<Vec<_>>());
        }
    }
}

fn pieces_of(mut word: &[u8]) -> Word {
    let mut pieces = Vec::new();
    let first_in = |word: &[u8]| {
        let found =
            PLACEHOLDERS.iter().filter_map(|it| Some((memchr::memmem::find(word, it.0)?, *it)));
        found.min_by_key(|(at, _)| *at)
    };
    while let Some((at, (name, placeholder))) = first_in(word) {
        pieces.extend([Piece::Text(word[..at].to_vec()), Piece::Placeholder(placeholder)]);
        word = &word[at + name.len()..];
    }
    pieces.push(Piece::Text(word.to_vec()));
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_in_every_command() {
        let template =
            Template::parse("3*SET 'a b:__key__:__rand__' __data__ ; KEYS a* ;").unwrap();
        assert_eq!((template.weight, &*template.name, template.reply_count()), (3, "set+keys", 2));
        let (mut out, mut expected) = (Vec::new(), Vec::new());
        template
            .encode(|placeholder, word| word.extend(format!("{placeholder:?}").bytes()), &mut out);
        encode_command(&mut expected, &[b"SET", b"a b:Key:Random", b"Data"]);
        encode_command(&mut expected, &[b"KEYS", b"a*"]);
        assert_eq!(out, expected);
    }

    #[test]
    fn what_cannot_be_measured_is_rejected() {
        for (text, cause) in [
            ("", "expected 1 to"),
            ("0*PING", "weight"),
            ("GET 'a", "quote"),
            ("Monitor", "single reply"),
        ] {
            assert!(Template::parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
