//! Values as bytes of fixed length, for the inboxes of this node.
//!
//! The bytes never leave the process, so they need no validation and their layout may change freely.
//! With postcard's variable-length integers, forwarding a `GET` took 1,400 instructions more.

use velodrome_ids::Slot;
use velodrome_net::ConnId;
use velodrome_protocol::resp::Proto;

use crate::mail::batch::Caller;

/// A value that can be appended to a buffer, and taken from the start of one.
pub(super) trait Flat {
    fn put(&self, out: &mut Vec<u8>);
    fn take(bytes: &mut &[u8]) -> Self;
}

/// Removes the first value.
#[inline(always)]
pub(super) fn take<T: Flat>(bytes: &mut &[u8]) -> T {
    T::take(bytes)
}

/// Appends fewer than 65,536 bytes with their length.
#[inline(always)]
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    u16::try_from(bytes.len()).expect("only short batches are copied").put(out);
    out.extend_from_slice(bytes);
}

#[inline(always)]
pub(super) fn take_bytes<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let len: u16 = take(bytes);
    bytes.split_off(..usize::from(len)).expect("they follow their length")
}

/// Implements [`Flat`] for a struct, all of whose fields must be listed.
macro_rules! flat_struct {
    ($name:ident: $($field:ident),+) => {
        impl $crate::mail::codec::Flat for $name {
            #[inline(always)]
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::mail::codec::Flat::put(&self.$field, out);)+
            }

            #[inline(always)]
            fn take(bytes: &mut &[u8]) -> Self {
                Self { $($field: $crate::mail::codec::take(bytes)),+ }
            }
        }
    };
}
pub(super) use flat_struct;

macro_rules! flat_integers {
    ($($name:ty),+) => {$(
        impl Flat for $name {
            #[inline(always)]
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_ne_bytes());
            }

            #[inline(always)]
            fn take(bytes: &mut &[u8]) -> Self {
                let (first, rest) = bytes.split_first_chunk().expect("it was written");
                *bytes = rest;
                Self::from_ne_bytes(*first)
            }
        }
    )+};
}
flat_integers!(u8, u16, u32, u64);

impl Flat for Slot {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        self.number().put(out);
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        Self::new(take(bytes))
    }
}

impl Flat for bool {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        u8::from(*self).put(out);
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        u8::take(bytes) != 0
    }
}

impl<T: Flat> Flat for Option<T> {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        bool::take(bytes).then(|| take(bytes))
    }
}

impl Flat for ConnId {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        self.generation().put(out);
        (self.index() as u32).put(out);
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        Self::new(take(bytes), take(bytes))
    }
}

/// Most callers speak RESP and have no options. The others are written by postcard.
impl Flat for Caller {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        let Self { client, db, proto, .. } = *self;
        let is_plain = !matches!(proto, Proto::Memcached(_))
            && *self == Self { client, db, proto, ..Self::default() };
        is_plain.then_some(proto == Proto::Resp3).put(out);
        if is_plain {
            client.put(out);
            db.put(out);
        } else {
            postcard::to_extend(self, out).expect("a vector takes all bytes");
        }
    }

    #[inline(always)]
    fn take(bytes: &mut &[u8]) -> Self {
        let Some(is_resp3) = take(bytes) else {
            let caller;
            (caller, *bytes) = postcard::take_from_bytes(bytes).expect("it was written");
            return caller;
        };
        let proto = if is_resp3 { Proto::Resp3 } else { Proto::Resp2 };
        Self { client: take(bytes), db: take(bytes), proto, ..Self::default() }
    }
}
