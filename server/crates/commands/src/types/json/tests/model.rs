//! Random commands against a tree, on which paths and changes are easy to get right.

use std::fmt;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::{Key, for_each_seed};

/// They look like syntax to code that skips over text carelessly.
const NAMES: [&str; 5] = ["a", "b", "é", "\"],", "{\\"];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Tree {
    Null,
    Boolean(bool),
    Integer(i64),
    String(String),
    Array(Vec<Tree>),
    Object(Vec<(&'static str, Tree)>),
}

/// The position of each child on the way from the root.
type Location = Vec<usize>;

#[derive(Debug)]
enum Selector {
    Names(Vec<&'static str>),
    Indexes(Vec<i64>),
    Slice(i64, i64, usize),
    Wildcard,
    /// The children that have this member.
    Has(&'static str),
    Above(i64),
}

/// Selectors, and whether each descends.
pub(super) struct Path(Vec<(bool, Selector)>);

#[test]
fn commands_agree_with_a_tree() {
    for_each_seed(300, |rng| {
        let mut tree = Tree::Array((0..4).map(|_| Tree::random(rng, 3)).collect());
        let mut key = Key::new(&tree.to_string());
        for _ in 0..12 {
            let (path, before) = (Path::random(rng), tree.to_string());
            let found = path.select(&tree);
            let texts: Vec<_> = found.iter().map(|at| tree.at(at).to_string()).collect();
            let text = format!("[{}]", texts.join(","));
            let path = path.to_string();
            assert_eq!(
                key.run(&["GET", &path]),
                format!("${} {text}", text.len()),
                "{before} {path}"
            );

            let (mut words, reply) = change(rng, &mut tree, &found);
            words.insert(1, path);
            assert_eq!(key.run(&words), reply, "{before} {words:?}");
            if words[0] == "DEL" && tree == Tree::Array(Vec::new()) && before != "[]" {
                return assert_eq!(key.value, None);
            }
            assert_eq!(key.text(), tree.to_string(), "{before} {words:?}");
        }
    });
}

/// Changes the matches at random. Returns the command without its path, and the reply.
fn change(rng: &mut SmallRng, tree: &mut Tree, found: &[Location]) -> (Vec<String>, String) {
    let (value, index, stop) = (Tree::random(rng, 2), small(rng), small(rng));
    let mut outermost: Vec<_> = found.iter().collect();
    outermost.sort();
    outermost.dedup_by(|inner, outer| inner.starts_with(outer));
    // Changes each match in turn, the deepest first.
    let mut each = |change: &dyn Fn(&mut Tree) -> Option<String>| {
        let mut order: Vec<_> = (0..found.len()).collect();
        order.sort_by_key(|index| std::cmp::Reverse(found[*index].len()));
        let mut replies = vec![String::new(); found.len()];
        for index in order {
            replies[index] = format!(" {}", change(tree.at(&found[index])).unwrap_or("$-1".into()));
        }
        format!("*{}{}", found.len(), replies.concat())
    };
    let mut each_array = |change: &dyn Fn(&mut Vec<Tree>) -> Option<String>| {
        each(&|tree| if let Tree::Array(elements) = tree { change(elements) } else { None })
    };
    let len = |elements: &[Tree]| Some(format!(":{}", elements.len()));
    let (words, reply): (&[&dyn fmt::Display], _) = match rng.random_range(0..10) {
        0 => (
            &[&"ARRAPPEND", &value, &1],
            each_array(&|it| {
                it.extend([value.clone(), Tree::Integer(1)]);
                len(it)
            }),
        ),
        1 => (
            &[&"ARRINSERT", &0, &value],
            each_array(&|it| {
                it.insert(0, value.clone());
                len(it)
            }),
        ),
        2 => (
            &[&"ARRPOP", &index],
            each_array(&|it| {
                let text = it.remove(position(index, it.len()).min(it.len().checked_sub(1)?));
                Some(format!("${} {text}", text.to_string().len()))
            }),
        ),
        3 => (
            &[&"ARRTRIM", &index, &stop],
            each_array(&|it| {
                let start = position(index, it.len());
                it.truncate(position(stop, it.len()) + 1);
                it.drain(..start.min(it.len()));
                len(it)
            }),
        ),
        4 => (
            &[&"TOGGLE"],
            each(&|tree| {
                let Tree::Boolean(it) = tree else { return None };
                *it = !*it;
                Some(format!(":{}", u8::from(*it)))
            }),
        ),
        5 => (
            &[&"STRAPPEND", &r#""\u0022\u0001""#],
            each(&|tree| {
                let Tree::String(it) = tree else { return None };
                it.push_str("\"\u{1}");
                Some(format!(":{}", it.len()))
            }),
        ),
        6 if !found.is_empty() => {
            each(&|tree| {
                tree.merge(&value);
                None
            });
            (&[&"MERGE", &value], "+OK".into())
        }
        6 | 7 => {
            outermost.iter().for_each(|at| *tree.at(at) = value.clone());
            (&[&"SET", &value, &"XX"], if found.is_empty() { "$-1" } else { "+OK" }.into())
        }
        8 => {
            let cleared = outermost.iter().filter(|at| tree.at(at).clear()).count();
            (&[&"CLEAR"], format!(":{cleared}"))
        }
        _ => {
            for (last, parent) in outermost.iter().rev().filter_map(|at| at.split_last()) {
                match tree.at(parent) {
                    Tree::Array(elements) => _ = elements.remove(*last),
                    Tree::Object(members) => _ = members.remove(*last),
                    _ => unreachable!("a parent has children"),
                }
            }
            (&[&"DEL"], format!(":{}", outermost.len()))
        }
    };
    (words.iter().map(ToString::to_string).collect(), reply)
}

impl Tree {
    pub(super) fn random(rng: &mut SmallRng, depth: usize) -> Self {
        let len = rng.random_range(0..4);
        match rng.random_range(0..if depth == 0 { 4 } else { 10 }) {
            0 => Self::Null,
            1 => Self::Boolean(rng.random()),
            2 => Self::Integer(small(rng)),
            3 => Self::String(name(rng).repeat(len)),
            4..7 => Self::Array((0..len).map(|_| Self::random(rng, depth - 1)).collect()),
            _ => {
                let names: Vec<_> = NAMES.sample(rng, len).collect();
                Self::Object(names.iter().map(|it| (**it, Self::random(rng, depth - 1))).collect())
            }
        }
    }

    fn children(&self) -> Vec<&Self> {
        match self {
            Self::Array(elements) => elements.iter().collect(),
            Self::Object(members) => members.iter().map(|(_, value)| value).collect(),
            _ => Vec::new(),
        }
    }

    fn position_of(&self, name: &str) -> Option<usize> {
        let Self::Object(members) = self else { return None };
        members.iter().position(|(it, _)| *it == name)
    }

    fn at(&mut self, location: &[usize]) -> &mut Self {
        location.iter().fold(self, |tree, at| match tree {
            Self::Array(elements) => &mut elements[*at],
            Self::Object(members) => &mut members[*at].1,
            _ => unreachable!("a parent has children"),
        })
    }

    /// Returns whether it has changed.
    fn clear(&mut self) -> bool {
        let cleared = match self {
            Self::Array(_) => Self::Array(Vec::new()),
            Self::Object(_) => Self::Object(Vec::new()),
            Self::Integer(_) => Self::Integer(0),
            _ => return false,
        };
        std::mem::replace(self, cleared) != *self
    }

    fn merge(&mut self, patch: &Self) {
        let Self::Object(changes) = patch else { return *self = patch.clone() };
        let mut members = if let Self::Object(it) = self { it.clone() } else { Vec::new() };
        for (name, change) in changes {
            if members.iter().all(|(it, _)| it != name) {
                members.push((name, Self::Null));
            }
            members.iter_mut().filter(|(it, _)| it == name).for_each(|(_, it)| it.merge(change));
            members.retain(|(it, _)| it != name || *change != Self::Null);
        }
        *self = Self::Object(members);
    }
}

impl Path {
    pub(super) fn random(rng: &mut SmallRng) -> Self {
        let segments = (0..rng.random_range(1..3)).map(|_| {
            let count = rng.random_range(1..4);
            let selector = match rng.random_range(0..7) {
                0 => Selector::Names((0..count).map(|_| name(rng)).collect()),
                1 => Selector::Indexes((0..count).map(|_| small(rng)).collect()),
                2 => Selector::Slice(small(rng), small(rng), count),
                3 => Selector::Has(name(rng)),
                4 => Selector::Above(small(rng)),
                _ => Selector::Wildcard,
            };
            (rng.random(), selector)
        });
        Self(segments.collect())
    }

    fn select(&self, tree: &Tree) -> Vec<Location> {
        let mut found = vec![(Location::new(), tree)];
        for (descends, selector) in &self.0 {
            let mut pending: Vec<_> = found.drain(..).rev().collect();
            while let Some((location, parent)) = pending.pop() {
                let children = parent.children();
                let child = |at: usize| ([&location[..], &[at]].concat(), children[at]);
                found.extend(selector.positions(parent).into_iter().map(child));
                pending.extend((0..children.len()).rev().filter(|_| *descends).map(child));
            }
        }
        found.into_iter().map(|(location, _)| location).collect()
    }
}

impl Selector {
    fn positions(&self, parent: &Tree) -> Vec<usize> {
        let children = parent.children();
        let (len, is_array) = (children.len(), matches!(parent, Tree::Array(_)));
        let exists = |at: &usize| is_array && *at < len;
        let such =
            |holds: &dyn Fn(&Tree) -> bool| (0..len).filter(|at| holds(children[*at])).collect();
        match *self {
            Self::Names(ref names) => {
                names.iter().filter_map(|it| parent.position_of(it)).collect()
            }
            Self::Indexes(ref all) => {
                all.iter().map(|it| position(*it, len)).filter(exists).collect()
            }
            Self::Slice(start, end, step) => {
                (position(start, len)..position(end, len)).step_by(step).filter(exists).collect()
            }
            Self::Wildcard => such(&|_| true),
            Self::Has(name) => such(&|child| child.position_of(name).is_some()),
            Self::Above(least) => such(&|child| matches!(child, Tree::Integer(it) if *it > least)),
        }
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => write!(f, "null"),
            Self::Boolean(it) => write!(f, "{it}"),
            Self::Integer(it) => write!(f, "{it}"),
            Self::String(it) => write!(f, "{}", quoted(it)),
            Self::Array(elements) => write!(f, "[{}]", joined(elements, Self::to_string)),
            Self::Object(members) => {
                write!(f, "{{{}}}", joined(members, |(name, it)| format!("{}:{it}", quoted(name))))
            }
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "$")?;
        self.0.iter().try_for_each(|(descends, selector)| {
            let selector = match selector {
                Selector::Names(names) => joined(names, |name| quoted(name)),
                Selector::Indexes(indexes) => joined(indexes, i64::to_string),
                Selector::Slice(start, end, step) => format!("{start}:{end}:{step}"),
                Selector::Wildcard => "*".into(),
                Selector::Has(name) => format!("?(@[{}])", quoted(name)),
                Selector::Above(least) => format!("?(@ > {least})"),
            };
            write!(f, "{}[{selector}]", if *descends { ".." } else { "" })
        })
    }
}

fn position(index: i64, len: usize) -> usize {
    if index < 0 { (len as i64 + index).max(0) as usize } else { index as usize }
}

fn small(rng: &mut SmallRng) -> i64 {
    rng.random_range(-3..4)
}

fn name(rng: &mut SmallRng) -> &'static str {
    NAMES[rng.random_range(0..NAMES.len())]
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn joined<T>(items: &[T], show: impl Fn(&T) -> String) -> String {
    items.iter().map(show).collect::<Vec<_>>().join(",")
}
