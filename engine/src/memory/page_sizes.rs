//! Tests of a whole engine with each page size that Linux has on ARM64.

use velodrome_ids::Slot;

use crate::memory::with_each_page_len;
use crate::{Config, Engine, Key, KeyHasher, LargeRequest, Write};

const NOW_MS: u64 = 1_800_000_000_000;

fn engine() -> Engine<()> {
    let config =
        Config::for_memory(4 << 20, KeyHasher::new([1, 2]), |key| Slot::new(key[0].into()));
    Engine::new(config, ()).expect("starts")
}

fn key<'a>(engine: &Engine<()>, bytes: &'a [u8]) -> Key<'a> {
    engine.hasher().key(0, Slot::new(bytes[0].into()), bytes)
}

fn run_maintenance(engine: &mut Engine<()>) {
    assert!((0..10_000).any(|_| !engine.maintain(NOW_MS, 16).more));
}

#[test]
fn the_index_and_segments_release_whole_pages_and_lose_no_item() {
    with_each_page_len(|_| {
        let mut engine = engine();
        let names: Vec<_> = (0..60_000_u32).map(u32::to_le_bytes).collect();
        for name in &names {
            engine.set(&key(&engine, name), Write::plain(name), NOW_MS).expect("fits");
        }
        let (kept, deleted) = names.split_at(5_000);
        for name in deleted {
            assert!(engine.delete(&key(&engine, name), NOW_MS));
            engine.maintain(NOW_MS, 1);
        }
        engine.compact_now();
        run_maintenance(&mut engine);
        for name in kept {
            let item = engine.peek(&key(&engine, name), NOW_MS).expect("it was kept");
            assert_eq!(*item.value.as_bytes(), *name);
        }
        engine.flush(None);
        run_maintenance(&mut engine);
        assert!(engine.accounted_bytes() < 256 << 10, "{:?}", engine.stats());
    });
}

#[test]
fn large_values_are_accounted_in_whole_pages() {
    with_each_page_len(|page_len| {
        let mut engine = engine();
        let value = vec![7; 70_000];
        let first = key(&engine, b"first");
        engine.set(&first, Write::plain(&value), NOW_MS).expect("fits");
        assert_eq!(engine.stats().large_bytes, value.len().next_multiple_of(page_len) as u64);
        assert_eq!(engine.append(&first, &value, 0, NOW_MS), Ok(2 * value.len()));

        let mut request = LargeRequest::new(9..9 + value.len()).expect("maps");
        request.extend(&[&[0; 9], &value[..]].concat());
        engine.offer(&request);
        let received = &request.as_bytes()[9..];
        engine.set(&first, Write::plain(received), NOW_MS).expect("fits");
        engine.end_offer();
        let stored = engine.peek(&first, NOW_MS).expect("exists").value.as_bytes();
        assert!(core::ptr::eq(&*stored, received), "it is stored without a copy");
        engine.release_large(request);

        for number in 0..300_usize {
            let name = number.to_le_bytes();
            let len = 8_200 + number * 200;
            engine.set(&key(&engine, &name), Write::plain(&value[..len]), NOW_MS).expect("evicts");
            assert!(engine.accounted_bytes() <= 4 << 20);
        }
        engine.flush(None);
        run_maintenance(&mut engine);
        assert_eq!((engine.stats().large_bytes, engine.pinned_bytes()), (0, 0));
    });
}
