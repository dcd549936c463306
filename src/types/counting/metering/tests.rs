//! Tests of groups, their hashes, limits and linked keys.

use super::*;
use crate::hasher::KeyHasher;

#[test]
fn the_grouped_hash_and_the_digest_are_pinned() {
    // Both are part of the disk format.
    assert_eq!(KeyHash::grouped(0, b"a").0, 0xe6c6_3200_1e96_4e1f);
    assert_eq!(KeyHash::grouped(0, b"a/b").0, 0xe6c6_3200_0000_0000 | KeyHash::of(0, b"a/b").0 & 0x1fff_ffff);
    assert_eq!(Metering::Usage.digest(b"acme/x", b"evt-81").0[..6], [120, 156, 143, 142, 200, 177]);
}

#[test]
fn the_keys_of_a_call_share_their_handle_but_not_their_digest() {
    let [group, team, other_call] = [("acme", "r1"), ("acme/team", "r1"), ("acme", "r2")]
        .map(|(key, id)| Metering::Usage.digest(key.as_bytes(), id.as_bytes()).0);
    assert_eq!(group[..6], team[..6]);
    assert_ne!(group[6..], team[6..]);
    assert_ne!(group[..6], other_call[..6]);
}

#[test]
fn companions_hash_a_key_like_their_parent() {
    let parent = NamespaceId(7);
    for role in Metering::COMPANIONS {
        assert_eq!(role.parent(role.id(parent)), parent);
        assert_eq!(KeyHasher::new(role.id(parent), role, false, 9), KeyHasher::new(parent, Metering::Usage, false, 9));
    }
}

#[test]
fn no_boundary_of_any_cluster_comes_near_a_group() {
    // Each split rounds a boundary by less than one hash.
    const ROUNDING: u64 = 16;
    for shards in 1..=SHARDS_MAX as u128 {
        for boundary in (1..shards).map(|nth| ((nth << 64) / shards) as u64) {
            let middle = 1 << (u64::BITS - GROUP_BITS - 1);
            let nearest = KeyHash(boundary & !(2 * middle - 1) | middle).group_range();
            assert!(boundary + ROUNDING < nearest.first.0 || nearest.last.0 + ROUNDING < boundary, "{shards} shards");
        }
    }
}

#[test]
fn a_limit_is_the_stored_one_or_the_default_plus_the_top_ups() {
    assert_eq!(limit_of(b"acme", Some(700), 500, 100), 1_200);
    assert_eq!(limit_of(b"acme", None, 500, 100), 600);
    assert_eq!(limit_of(b"acme", Some(0), 0, 100), 0);
    assert_eq!(limit_of(b"acme/team", Some(650), -50, 100), 600);
    assert_eq!(limit_of(b"acme/team", None, -50, 100), i64::MAX);
    assert_eq!(limit_of(b"acme", None, -50, i64::MAX), i64::MAX);
}

#[test]
fn linked_keys_are_distinct_and_include_their_group() {
    let check = |keys: &[&str]| check_linked(keys.iter().map(|key| key.as_bytes()));
    let many = ["a", "a/1", "a/2", "a/3", "a/4", "a/5", "a/6", "a/7", "a/8", "a/9"];
    for keys in [&["a/1"][..], &["a/1", "a"], &many[..9]] {
        assert_eq!(check(keys), Ok(()));
    }
    assert_eq!(check(&many), Err(LinkError::TooMany));
    assert_eq!(check(&["a", "ab/1"]), Err(LinkError::OtherGroup));
    assert_eq!(check(&["a", "a/1", "a"]), Err(LinkError::Repeated));
    assert_eq!(check(&["a/1", "a/2"]), Err(LinkError::WithoutGroup));
}

#[test]
fn links_divide_keys_into_calls() {
    assert_eq!(Vec::from_iter(calls(&[0, 1, 1, 0, 0, 1], 8)), [0..3, 3..4, 4..6, 6..7, 7..8]);
    assert_eq!(Vec::from_iter(calls(&[], 2)), [0..1, 1..2]);
}
