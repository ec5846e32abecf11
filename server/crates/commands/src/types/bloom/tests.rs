//! The replies are compared with those of Redis by the `clients` suite.

use super::filter::{HEADER_LEN, Hashes, Layer};
use crate::test_client::TestClient;

/// Sends a command with these items, and counts the replies that are 1.
fn count_ones(client: &mut TestClient, start: &str, items: std::ops::Range<u32>) -> usize {
    let request = items.fold(start.to_owned(), |request, item| request + &format!(" item{item}"));
    client.send(&request).matches(":1").count()
}

#[test]
fn no_item_is_lost_and_false_positives_are_as_rare_as_requested() {
    for (options, rate) in [("20000 NONSCALING", 0.01), ("100", 0.01), ("5000 EXPANSION 1", 0.1)] {
        let mut client = TestClient::new();
        client.check(&[(&format!("BF.RESERVE k {rate} {options}"), "+OK")]);
        let added = count_ones(&mut client, "BF.MADD k", 0..20_000);
        client.check(&[("BF.CARD k", &format!(":{added}"))]);
        assert_eq!(count_ones(&mut client, "BF.MEXISTS k", 0..20_000), 20_000);
        let false_positives = count_ones(&mut client, "BF.MEXISTS k", 20_000..60_000);
        assert!((false_positives as f64) < 1.2 * rate * 40_000.0, "{options}: {false_positives}");
    }
}

#[test]
fn a_filter_that_cannot_grow_keeps_its_items() {
    for options in ["1e-300 1 EXPANSION 1", "0.01 10 NONSCALING", "0.01 10000 EXPANSION 32768"] {
        let mut client = TestClient::new();
        client.check(&[(&format!("BF.RESERVE k {options}"), "+OK")]);
        let is_refused = |item: &u32| client.send(&format!("BF.ADD k item{item}")).starts_with('-');
        let added = (0..11_000).find(is_refused).expect(options);
        assert_eq!(count_ones(&mut client, "BF.MEXISTS k", 0..added), added as usize, "{options}");
    }
}

#[test]
fn a_filter_that_is_too_large_is_not_created() {
    let mut client = TestClient::new();
    assert!(client.send("BF.RESERVE k 1e-300 1000000000").starts_with('-'));
    assert!(client.send("BF.RESERVE k 0.01 100000000").starts_with('-'));
    client.check(&[("EXISTS k", ":0")]);
}

#[test]
fn bits_beyond_the_first_four_billion_are_used() {
    let layer = Layer::new(HEADER_LEN, 1 << 30, 0.01);
    let is_beyond = |item: &u32| {
        layer.bits_of(Hashes::of(&item.to_le_bytes()), &[]).iter().any(|bit| bit.offset() > 1 << 30)
    };
    assert!((0..100).filter(is_beyond).count() > 50);
}
