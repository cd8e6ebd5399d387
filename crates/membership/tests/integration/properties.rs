//! After any sequence of changes, the membership must round-trip through the buckets and the v2 store.

use membership::*;
use proptest::prelude::*;
use prost::Message;
use types::{ClusterId, ConfState, Entry, EntryKind, LogPosition, MemberId, Snapshot, Version};

fn member() -> impl Strategy<Value = Member> {
    let urls = prop::collection::vec("http://[a-d]:[12](\\?[<>&ü\"]{0,3})?", 1..3);
    (1u64..6, urls, any::<bool>(), "[a-c<&\u{2028}]{0,3}").prop_map(|(id, peer_urls, is_learner, name)| {
        Member {
            is_learner,
            attributes: Attributes { name, client_urls: vec![] },
            ..Member::new(MemberId(id), peer_urls)
        }
    })
}

fn change() -> impl Strategy<Value = ConfChange> {
    prop_oneof![
        3 => member().prop_map(ConfChange::Add),
        1 => member().prop_map(ConfChange::UpdatePeerUrls),
        1 => (1u64..6).prop_map(|id| ConfChange::Promote(MemberId(id))),
        1 => (1u64..6).prop_map(|id| ConfChange::Remove(MemberId(id))),
    ]
}

proptest! {
    #[test]
    fn histories_survive_every_form(changes in prop::collection::vec(change(), 0..30)) {
        let mut cluster = Cluster::new(ClusterId(1), 2);
        let mut writes = Vec::new();
        for change in changes {
            // Encode and decode the change, as happens in the Raft log.
            let change = ConfChange::decode(&change.encode(1)).unwrap();
            let before = cluster.clone();
            match cluster.apply(&change) {
                Ok(made) => writes.extend(made),
                Err(error) => {
                    prop_assert_eq!(cluster.validate(&change), Err(error));
                    prop_assert_eq!(&cluster, &before);
                }
            }
            prop_assert!(cluster.learners().count() <= 2);
            prop_assert!(cluster.members().all(|member| !cluster.is_removed(member.id)));
            let urls = cluster.members().flat_map(|member| {
                member.peer_urls.iter().collect::<std::collections::BTreeSet<_>>()
            });
            let (all, unique): (Vec<_>, std::collections::BTreeSet<_>) = urls.map(|url| (url, url)).unzip();
            prop_assert_eq!(all.len(), unique.len(), "two members share a URL");
        }
        cluster.set_version(Version::new(3, 6, 0));

        let mut stored = std::collections::BTreeMap::new();
        for write in writes {
            stored.insert((write.bucket, write.key), write.value);
        }
        let bucket = |wanted| {
            let live = stored.iter().filter(move |((bucket, _), value)| *bucket == wanted && value.is_some());
            live.map(|((_, key), value)| (&key[..], value.as_deref().unwrap()))
        };
        let version: &[(&[u8], &[u8])] = &[(b"clusterVersion", b"3.6.0")];
        let loaded = Cluster::load(ClusterId(1), 2, bucket(Bucket::Members), bucket(Bucket::MembersRemoved), version.iter().copied());
        prop_assert_eq!(&loaded.unwrap(), &cluster);

        let v2 = read_v2_store(cluster.to_v2_store().as_bytes()).unwrap();
        prop_assert_eq!(Cluster::from_parts(ClusterId(1), 2, v2.members, v2.removed, v2.version), cluster);
    }

    /// If the buckets are correct, replaying the snapshot and the Raft log must yield the same membership.
    #[test]
    fn a_sound_membership_needs_no_correction(
        changes in prop::collection::vec(change(), 1..30),
        snapshot_at in 0..30_usize,
        is_lost: bool,
        max_learners in 0..4_usize,
    ) {
        let mut cluster = Cluster::new(ClusterId(1), max_learners);
        let (mut snapshot, mut log, mut added) = (Snapshot::default(), Vec::new(), 0);
        for (mut change, index) in changes.into_iter().zip(1..) {
            // Never assign an ID twice.
            match &mut change {
                ConfChange::Add(member) => {
                    added += 1;
                    member.id.0 = added;
                }
                ConfChange::UpdatePeerUrls(Member { id, .. }) | ConfChange::Promote(id) | ConfChange::Remove(id) => {
                    id.0 = added.saturating_sub(id.0 - 1);
                }
            }
            let data = change.encode(1).encode_to_vec().into();
            log.push(Entry { index, term: 1, kind: EntryKind::ConfChange, data });
            let _ = cluster.apply(&change);
            if log.len() == snapshot_at {
                let ids = |learner| {
                    cluster.members().filter(|one| one.is_learner == learner).map(|one| one.id.0).collect()
                };
                let data = if is_lost { String::new() } else { cluster.to_v2_store() };
                snapshot = Snapshot {
                    position: LogPosition { index, term: 1 },
                    conf_state: ConfState::new(ids(false), ids(true)),
                    data: data.into(),
                };
                log.clear();
            }
        }
        let before = cluster.clone();
        prop_assert_eq!(cluster.correct(&snapshot, &log).unwrap(), []);
        prop_assert_eq!(cluster, before);
    }

    #[test]
    fn junk_never_panics(data in prop::collection::vec(any::<u8>(), 0..40), text in "[{}\\[\\]\":,a-dI0-9]{0,30}") {
        let _ = decode_outline(&data.clone().into());
        let _ = read_v2_store(&data);
        let _ = read_v2_store(text.as_bytes());
        let _ = Member::from_json(text.as_bytes());
        let _ = InitialCluster::parse(&text);
    }
}
