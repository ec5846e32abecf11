//! Reads a large collection in pages, with the commands of its type.
//!
//! In one reply, it would occupy its shard and the link between two nodes for seconds. Replication shares both, so
//! the cluster would lose its quorum meanwhile.

use velodrome_commands::{PayloadBuilder, StreamBuilder};
use velodrome_protocol::resp::Value;

use super::item::Item;
use crate::connection::{Connection, RequestError, page_of, text_of};
use crate::data::failover::retrying;

/// A page has about this size, and at most this many elements.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_ELEMENTS_MAX: usize = 2000;
/// A page of a list repeats one in this many elements of the page before.
const OVERLAP_DIVISOR: usize = 16;
/// A list that moves too fast is given up after this many times the requests that it should take.
const LIST_REQUESTS_FACTOR: usize = 4;

/// The number of elements in a page of a collection of this length and size.
pub(in crate::data) fn page_elements(length: usize, bytes: usize) -> usize {
    (PAGE_BYTES.saturating_mul(length) / bytes.max(1)).clamp(1, PAGE_ELEMENTS_MAX)
}

/// Returns `None` if the key must be read in one piece instead: it is smaller than `bytes_min`, no collection, or gone.
pub(super) fn read(
    node: &mut Connection,
    name: &[u8],
    bytes_min: u64,
) -> Result<Option<Item>, RequestError> {
    let version = version_of(node, name)?;
    let bytes = call(node, &[b"MEMORY", b"USAGE", name], |it| Some(it.as_count()))?;
    let Some(bytes) = bytes.filter(|it| *it >= bytes_min) else { return Ok(None) };
    let kind = call(node, &[b"TYPE", name], text_of)?;
    let length_command: &[u8] = match kind.as_str() {
        "list" => b"LLEN",
        "set" => b"SCARD",
        "hash" => b"HLEN",
        "zset" => b"ZCARD",
        "stream" => b"XLEN",
        _ => return Ok(None),
    };
    let length = call(node, &[length_command, name], |it| it.as_count())? as usize;
    let mut pages = Pages { node, name, page_elements: page_elements(length, bytes as usize) };
    let payload = match PayloadBuilder::new(&kind) {
        Some(mut builder) => {
            match kind.as_str() {
                "list" => pages.list(length, |it| builder.element(it))?,
                "set" => pages.set(&mut builder)?,
                "hash" => pages.hash(&mut builder)?,
                _ => pages.sorted_set(&mut builder)?,
            }
            builder.finish()
        }
        None => pages.stream()?.finish(),
    };
    let expires_at_ms = call(node, &[b"PEXPIRETIME", name], |it| Some(it.as_count()))?;
    let Some(last_version) = version_of(node, name)? else { return Ok(None) };
    let is_mixed = version != Some(last_version);
    Ok(payload.map(|payload| Item { payload, expires_at_ms, client_flags: 0, is_mixed }))
}

/// A collection in the database that the connection has selected.
pub(in crate::data) struct Pages<'a> {
    pub(in crate::data) node: &'a mut Connection,
    pub(in crate::data) name: &'a [u8],
    pub(in crate::data) page_elements: usize,
}

impl Pages<'_> {
    /// Visits the first `length` elements of a list.
    ///
    /// Pushes and pops at its head shift all indexes. So each page goes on after the last element of the page before,
    /// wherever that is by then, and a queue's elements are neither repeated nor skipped.
    pub(in crate::data) fn list(
        &mut self,
        length: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), RequestError> {
        let overlap = self.page_elements.div_ceil(OVERLAP_DIVISOR);
        let (mut place, mut left) = (ListPlace::default(), length);
        for _ in 0..LIST_REQUESTS_FACTOR * length.div_ceil(self.page_elements) {
            let range = place.next.saturating_sub(overlap)..place.next + self.page_elements;
            let [first, last] = [range.start, range.end - 1].map(|it| it.to_string());
            let request = [b"LRANGE", self.name, first.as_bytes(), last.as_bytes()];
            let found = call(self.node, &request, |reply| {
                let page: Vec<&[u8]> =
                    reply.items().iter().map(Value::as_bytes).collect::<Option<_>>()?;
                let Some(new) = place.advance(range.start, &page) else { return Some(None) };
                let new = &new[..new.len().min(left)];
                new.iter().for_each(|element| visit(element));
                left -= new.len();
                Some(Some(page.len()))
            })?;
            match found {
                Some(page_len) if left == 0 || page_len < range.len() => break,
                Some(_) => {}
                None => self.search(&mut place)?,
            }
        }
        Ok(())
    }

    /// Finds a place that has moved by more than a page covers. If its element is gone, the index must do.
    fn search(&mut self, place: &mut ListPlace) -> Result<(), RequestError> {
        let Some(element) = place.last.take() else { return Ok(()) };
        let found = call(self.node, &[b"LPOS", self.name, &element], |it| Some(it.as_count()))?;
        if let Some(index) = found {
            *place = ListPlace { next: index as usize + 1, last: Some(element) };
        }
        Ok(())
    }

    fn set(&mut self, builder: &mut PayloadBuilder) -> Result<(), RequestError> {
        self.scan(b"SSCAN", |_, members| {
            members.iter().for_each(|it| builder.member(it));
            Ok(())
        })
    }

    fn sorted_set(&mut self, builder: &mut PayloadBuilder) -> Result<(), RequestError> {
        self.scan(b"ZSCAN", |_, words| {
            let mut members = words.as_chunks().0.iter();
            let added = members.try_for_each(|[name, score]| builder.scored_member(name, score));
            added.ok_or_else(|| RequestError::Rejected("a score is not a number".into()))
        })
    }

    fn hash(&mut self, builder: &mut PayloadBuilder) -> Result<(), RequestError> {
        let key = self.name;
        self.scan(b"HSCAN", |node, words| {
            let fields = words.as_chunks::<2>().0;
            let count = fields.len().to_string();
            let mut request = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
            request.extend(fields.iter().map(|[name, _]| name.as_slice()));
            call(node, &request, |times| {
                for ([name, value], time) in fields.iter().zip(times.items()) {
                    let is_gone = *time == Value::Integer(-2);
                    if !is_gone {
                        builder.field(name, value, time.as_count());
                    }
                }
                (times.items().len() == fields.len()).then_some(())
            })
        })
    }

    /// Visits the pages of a scan that are not empty.
    fn scan(
        &mut self,
        command: &[u8],
        mut visit: impl FnMut(&mut Connection, &[Vec<u8>]) -> Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        let count = self.page_elements.to_string();
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let request = [command, self.name, from.as_bytes(), b"COUNT", count.as_bytes()];
            let (next, words) = call(self.node, &request, page_of)?;
            if !words.is_empty() {
                visit(self.node, &words)?;
            }
            cursor = (next != "0").then_some(next);
        }
        Ok(())
    }

    /// The stream's metadata limits which entries are read, so that the two agree even if it changes.
    fn stream(&mut self) -> Result<StreamBuilder, RequestError> {
        let key = self.name;
        let request = [b"XINFO", &b"STREAM"[..], key, b"FULL", b"COUNT", b"1"];
        let (mut builder, extent) = call(self.node, &request, |info| {
            StreamBuilder::new(info).zip(StreamExtent::parse(info))
        })?;
        self.by_id(extent.length, |node, start, count| {
            call(node, &[b"XRANGE", key, start, &extent.last_id, b"COUNT", count], |page| {
                page.items().iter().try_for_each(|it| builder.entry(it))?;
                Some(last_id(page))
            })
        })?;
        for (group, length) in extent.pending {
            self.by_id(length, |node, start, count| {
                let now_ms = time_ms(node)?;
                call(node, &[b"XPENDING", key, &group, start, b"+", count], |page| {
                    let mut entries = page.items().iter();
                    entries.try_for_each(|it| builder.pending_entry(&group, it, now_ms))?;
                    Some(last_id(page))
                })
            })?;
        }
        Ok(builder)
    }

    /// Has `read` request up to `length` entries, by the start and the count of each page. It returns the last ID.
    fn by_id(
        &mut self,
        length: usize,
        mut read: impl FnMut(&mut Connection, &[u8], &[u8]) -> Result<Option<Vec<u8>>, RequestError>,
    ) -> Result<(), RequestError> {
        let mut start = b"-".to_vec();
        for done in (0..length).step_by(self.page_elements) {
            let count = self.page_elements.min(length - done).to_string();
            let Some(last) = read(self.node, &start, count.as_bytes())? else { break };
            start = [&b"("[..], &last].concat();
        }
        Ok(())
    }
}

/// How far a list has been read.
#[derive(Default)]
struct ListPlace {
    /// The index of the next element, when the list was last seen.
    next: usize,
    /// The element before it.
    last: Option<Vec<u8>>,
}

impl ListPlace {
    /// Moves past a page that begins at the index `start`, and returns its new elements. `None` if the place is not
    /// on that page.
    fn advance<'a, 'b>(&mut self, start: usize, page: &'a [&'b [u8]]) -> Option<&'a [&'b [u8]]> {
        let expected = self.next - start;
        let first_new = match &self.last {
            None => expected.min(page.len()),
            // Among equal elements, the nearest is the right one if the list has not changed.
            Some(last) => (1..=page.len())
                .filter(|after| page[after - 1] == last)
                .min_by_key(|after| after.abs_diff(expected))?,
        };
        *self = Self { next: start + page.len(), last: page.last().map(|it| it.to_vec()) };
        Some(&page[first_new..])
    }
}

/// What there is to read of a stream.
struct StreamExtent {
    length: usize,
    last_id: Vec<u8>,
    /// Each group, with the number of its pending entries.
    pending: Vec<(Vec<u8>, usize)>,
}

impl StreamExtent {
    fn parse(info: &Value<'_>) -> Option<Self> {
        let pending = info.field("groups")?.items().iter().map(|group| {
            let name = group.field("name")?.as_bytes()?.to_vec();
            Some((name, group.field("pel-count")?.as_count()? as usize))
        });
        Some(Self {
            length: info.field("length")?.as_count()? as usize,
            last_id: info.field("last-generated-id")?.as_bytes()?.to_vec(),
            pending: pending.collect::<Option<_>>()?,
        })
    }
}

fn last_id(page: &Value<'_>) -> Option<Vec<u8>> {
    Some(page.items().last()?.items().first()?.as_bytes()?.to_vec())
}

fn version_of(node: &mut Connection, name: &[u8]) -> Result<Option<String>, RequestError> {
    call(node, &[b"OBJECT", b"VERSION", name], |it| Some(text_of(it)))
}

/// The node's Unix time.
fn time_ms(node: &mut Connection) -> Result<u64, RequestError> {
    call(node, &[b"TIME"], |reply| {
        let [seconds, micros] = reply.items() else { return None };
        let number = |text: &Value<'_>| text_of(text)?.parse::<u64>().ok();
        number(seconds)?.checked_mul(1000)?.checked_add(number(micros)? / 1000)
    })
}

fn call<T>(
    node: &mut Connection,
    request: &[&[u8]],
    mut parse: impl FnMut(&Value<'_>) -> Option<T>,
) -> Result<T, RequestError> {
    retrying(|| node.call_with(request, &mut parse))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::thread;

    use velodrome_protocol::resp::{Encoder, Proto, ReplyParser};

    use super::*;

    type List = VecDeque<usize>;

    /// Answers LRANGE and LPOS, and changes the list after each page.
    fn serve(mut socket: UnixStream, mut list: List, change: fn(&mut List)) {
        let (mut received, mut chunk) = (Vec::new(), [0; 256]);
        while let Ok(len @ 1..) = socket.read(&mut chunk) {
            received.extend_from_slice(&chunk[..len]);
            let Some((_, request)) = ReplyParser::new().next(&received).unwrap() else { continue };
            let numbers = request.items()[2..].iter().map(|it| text_of(it).unwrap().parse());
            let numbers: Vec<usize> = numbers.map(Result::unwrap).collect();
            let mut reply = Vec::new();
            let mut out = Encoder::new(&mut reply, Proto::Resp2);
            if let [first, last] = numbers[..] {
                let page = list.iter().take(last + 1).skip(first);
                out.array(page.len());
                page.for_each(|it| out.bulk_str(&it.to_string()));
                change(&mut list);
            } else if let Some(index) = list.iter().position(|it| *it == numbers[0]) {
                out.integer(index as i64);
            } else {
                out.null();
            }
            socket.write_all(&reply).unwrap();
            received.clear();
        }
    }

    /// Reads in pages of 32 elements, which overlap by 2.
    fn read_list(list: &List, change: fn(&mut List)) -> List {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let served = list.clone();
        let server = thread::spawn(move || serve(theirs, served, change));
        let (mut node, mut read) = (Connection::in_process(ours), List::new());
        let visit = |it: &[u8]| read.push_back(str::from_utf8(it).unwrap().parse().unwrap());
        Pages { node: &mut node, name: b"k", page_elements: 32 }.list(list.len(), visit).unwrap();
        drop(node);
        server.join().unwrap();
        read
    }

    #[test]
    fn a_list_with_equal_elements_is_read_exactly() {
        for (length, distinct) in [(0, 1), (1, 1), (32, 1), (33, 1), (1000, 1), (1000, 3)] {
            let list: List = (0..length).map(|it| it % distinct).collect();
            assert_eq!(read_list(&list, |_| ()), list, "{length} of {distinct}");
        }
    }

    #[test]
    fn a_queue_that_moves_between_pages_is_read_without_gaps_or_repeats() {
        fn push_front(list: &mut List, count: usize) {
            (0..count).for_each(|_| list.push_front(5000 + list.len()));
        }
        let changes: [fn(&mut List); 6] = [
            |list| push_front(list, 5),
            |list| list.push_back(5000 + list.len()),
            |list| _ = list.pop_front(),
            |list| list.rotate_left(1),
            // Further than a page covers.
            |list| push_front(list, 100),
            |list| _ = list.drain(..10),
        ];
        let list: List = (0..1000).collect();
        for (number, change) in changes.into_iter().enumerate() {
            assert_eq!(read_list(&list, change), list, "change {number}");
        }
    }

    #[test]
    fn reading_ends_if_the_place_is_gone() {
        let list: List = (0..1000).collect();
        assert_eq!(read_list(&list, List::clear), List::from_iter(0..32));
    }
}
