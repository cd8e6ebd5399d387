//! Tests each row of the table. The member under test has the ID 1.

use std::time::Duration;

use membership::Member;
use peer::{Caller, RemoteCluster};
use types::{ClusterId, MemberId};

use super::State::{Continued, Forced, New, Restored};
use super::decision::GATE_TIMEOUT;
use super::*;
use Peer::*;

const CLUSTER: ClusterId = ClusterId(0xc1);
const BACKUP: Origin = Origin { revision: 21, checksum: 7 };

#[derive(Clone, Copy, Debug)]
enum Peer {
    /// It has seen every member run, and reports no origin.
    Old,
    /// It has seen every member run since a restore.
    Running(Origin),
    /// A retcd member that has seen no member run.
    Unused(Origin),
    /// A retcd member without an origin, which has said for so many seconds that it has seen no member run.
    Lagging(u64),
    /// The same as an etcd member.
    Etcd(u64),
    /// Like `Old`, with other IDs.
    Foreign(u64),
}

fn urls(number: u64) -> Vec<String> {
    vec![format!("http://m{number}:2380")]
}

fn members(count: u64, have_run: bool) -> Vec<Member> {
    let member = |number| {
        let mut member = Member::new(MemberId(number), urls(number));
        member.attributes.client_urls.extend(have_run.then(|| "http://client:2379".to_owned()));
        member
    };
    (1..=count).map(member).collect()
}

fn directory(state: State, voters: u64) -> Directory {
    Directory {
        state,
        id: MemberId(1),
        cluster: CLUSTER,
        members: members(voters, matches!(state, Continued | Forced)),
        origin: Some(if state == Restored { BACKUP } else { Origin::EMPTY }),
        advertised_urls: urls(1),
        ..Directory::default()
    }
}

fn survey(voters: u64, peers: &[Peer]) -> Survey {
    let answer = |(peer, number): (&Peer, u64)| {
        let mut answer = Answer {
            urls: urls(number),
            cluster: RemoteCluster {
                id: CLUSTER,
                members: members(voters, matches!(peer, Old | Running(_) | Foreign(_))),
            },
            is_retcd: !matches!(peer, Etcd(_)),
            origin: None,
            steady_for: Duration::ZERO,
        };
        match *peer {
            Old => {}
            Running(origin) | Unused(origin) => answer.origin = Some(origin),
            Lagging(seconds) | Etcd(seconds) => answer.steady_for = Duration::from_secs(seconds),
            Foreign(id) => {
                answer.cluster.id = ClusterId(id);
                answer.cluster.members.iter_mut().for_each(|member| member.id.0 += 100);
            }
        }
        answer
    };
    Survey { answers: peers.iter().zip(2..).map(answer).collect(), is_complete: true, ..Survey::default() }
}

fn verdict(directory: &Directory, survey: &Survey) -> String {
    match decide(directory, survey) {
        Verdict::Join => "join".to_owned(),
        Verdict::Wait(objection) => format!("wait {}", objection.reason.code()),
        Verdict::Refuse(objection) => format!("refuse {}", objection.reason.code()),
    }
}

#[test]
fn members_with_other_voters() {
    let empty = Unused(Origin::EMPTY);
    let restored = Unused(BACKUP);
    let same_revision = Unused(Origin { checksum: 8, ..BACKUP });
    let rows: &[(State, u64, &[Peer], &str)] = &[
        (New, 3, &[], "wait unconfirmed"),
        (New, 3, &[empty], "join"),
        (New, 3, &[Etcd(0)], "join"),
        (New, 3, &[empty, Old], "refuse emptied"),
        (New, 3, &[empty, restored], "refuse other-data"),
        (New, 3, &[Foreign(2), Foreign(2)], "refuse other-cluster"),
        (New, 3, &[empty, Foreign(2)], "refuse address-in-use"),
        (Restored, 3, &[], "wait unconfirmed"),
        (Restored, 3, &[restored], "join"),
        (Restored, 5, &[restored], "wait unconfirmed"),
        (Restored, 3, &[Lagging(0)], "join"),
        (Restored, 3, &[Etcd(2), Etcd(2)], "wait unconfirmed"),
        (Restored, 3, &[Etcd(3)], "join"),
        (Restored, 3, &[Old], "refuse cluster-running"),
        (Restored, 3, &[Running(BACKUP), Running(BACKUP)], "refuse cluster-running"),
        (Restored, 3, &[Old, restored], "wait cluster-running"),
        (Restored, 5, &[Old, Old, Old, restored], "refuse cluster-running"),
        (Restored, 3, &[empty, empty], "wait other-data"),
        (Restored, 3, &[same_revision, Etcd(3)], "wait other-data"),
        (Restored, 3, &[same_revision, restored], "join"),
        (Restored, 3, &[Foreign(2), Foreign(2)], "wait other-cluster"),
        (Restored, 3, &[Foreign(2), restored], "join"),
        (Continued, 3, &[Old], "join"),
        (Continued, 3, &[Old, restored], "join"),
        (Continued, 3, &[Old, Foreign(2)], "join"),
        (Continued, 5, &[Old, Old], "join"),
        (Continued, 3, &[Lagging(60)], "wait unconfirmed"),
        (Continued, 3, &[restored], "wait left-out"),
        (Continued, 3, &[Lagging(9), Lagging(10)], "wait left-out"),
        (Continued, 3, &[Lagging(10), Lagging(10)], "refuse left-out"),
        (Continued, 3, &[Etcd(10), Etcd(10)], "wait left-out"),
        (Continued, 3, &[Etcd(20), restored], "refuse left-out"),
        (Continued, 3, &[Running(BACKUP), Running(BACKUP)], "refuse left-out"),
        (Continued, 5, &[Old, restored, restored, restored], "refuse left-out"),
        (Continued, 3, &[Foreign(2), Foreign(2)], "refuse other-cluster"),
        (Continued, 2, &[Foreign(2)], "wait other-cluster"),
        (Continued, 5, &[Foreign(2), Foreign(2), Foreign(3)], "wait other-cluster"),
        (Forced, 3, &[Old], "join"),
        (Forced, 3, &[Old, Old], "refuse not-lost"),
        (Forced, 3, &[empty, empty], "join"),
    ];

    for (state, voters, peers, expected) in rows {
        let found = verdict(&directory(*state, *voters), &survey(*voters, peers));
        assert_eq!(found, *expected, "{state:?}, {voters} voters, {peers:?}");
    }
}

#[test]
fn an_empty_member_that_the_cluster_has_removed_is_refused() {
    let without_it = |peer, replacement: Option<Member>| {
        let mut survey = survey(3, &[peer]);
        survey.answers[0].cluster.members.splice(..1, replacement);
        verdict(&directory(New, 3), &survey)
    };

    assert_eq!(without_it(Old, Some(Member::new(MemberId(9), urls(1)))), "refuse removed");
    assert_eq!(without_it(Old, Some(Member::new(MemberId(9), urls(9)))), "refuse removed");
    assert_eq!(without_it(Old, None), "refuse removed");
    assert_eq!(without_it(Etcd(0), None), "join", "the peer may still be replaying its WAL");
}

#[test]
fn sole_voters() {
    let called = |cluster, count| {
        let caller = |number| Caller { id: MemberId(number), cluster, peer_urls: urls(number).concat() };
        Survey { callers: (2..).take(count).map(caller).collect(), ..Survey::default() }
    };
    for (state, survey, expected) in [
        (New, Survey::default(), "join"),
        (New, called(CLUSTER, 1), "refuse emptied"),
        (New, called(ClusterId(2), 1), "refuse address-in-use"),
        (Restored, Survey::default(), "join"),
        (Restored, called(CLUSTER, 1), "refuse address-in-use"),
        (Restored, survey(3, &[Foreign(2)]), "refuse address-in-use"),
        (Continued, called(CLUSTER, 2), "join"),
        (Continued, survey(2, &[Old]), "refuse unknown-members"),
        (Continued, survey(3, &[Old]), "refuse unknown-members"),
        (Continued, survey(3, &[Foreign(2)]), "join"),
    ] {
        assert_eq!(verdict(&directory(state, 1), &survey), expected, "{state:?}, {survey:?}");
    }

    let shrunk = Directory { removed: vec![MemberId(2), MemberId(3)], ..directory(Continued, 1) };
    let mut stray_learners = survey(5, &[Old]);
    stray_learners.answers[0].cluster.members[3..].iter_mut().for_each(|member| member.is_learner = true);
    assert_eq!(verdict(&shrunk, &stray_learners), "join");

    let mut with_learners = directory(Continued, 3);
    with_learners.members[1..].iter_mut().for_each(|member| member.is_learner = true);
    assert_eq!(verdict(&with_learners, &survey(3, &[Old])), "refuse unknown-members");

    let mut restored = Directory { configured_peers: vec![urls(2)], ..directory(Restored, 1) };
    assert_eq!(verdict(&restored, &Survey::default()), "join");
    restored.advertised_urls = urls(9);
    assert_eq!(verdict(&restored, &Survey::default()), "refuse restored-alone");
    restored.advertised_urls = urls(2);
    assert_eq!(verdict(&restored, &Survey::default()), "join", "only its name differs");
}

#[test]
fn etcd_learners_without_data_do_not_stop_a_sole_voter() {
    let mut voter = directory(Continued, 3);
    voter.members[1..].iter_mut().for_each(|member| member.is_learner = true);
    let mut partly_synced = survey(3, &[Etcd(0)]);
    partly_synced.answers[0].cluster.members[0] = voter.members[0].clone();

    for joining in [survey(2, &[Etcd(0)]), survey(3, &[Etcd(60), Etcd(0)]), partly_synced] {
        assert_eq!(verdict(&voter, &joining), "join", "{joining:?}");
    }
    assert_eq!(verdict(&voter, &survey(3, &[Etcd(0), Old])), "refuse unknown-members");
}

#[test]
fn the_restore_command_for_one_member_has_all_its_urls_and_is_quoted() {
    let restored = Directory {
        name: "m1".to_owned(),
        path: "/my data".to_owned(),
        advertised_urls: vec!["https://a:1".to_owned(), "https://[::1]:1".to_owned()],
        configured_peers: vec![urls(2)],
        ..directory(Restored, 1)
    };
    let notice = Notice::new(&restored, decide(&restored, &Survey::default()).objection().unwrap());

    let command = "etcdutl snapshot restore SNAPSHOT --name=m1 --initial-cluster='m1=https://a:1,m1=https://[::1]:1' \
        --initial-advertise-peer-urls='https://a:1,https://[::1]:1' --data-dir='/my data'";
    assert_eq!(notice.to_string().split('`').nth(1), Some(command));
}

#[test]
fn only_a_restart_joins_before_every_peer_has_had_its_turn() {
    for (state, peer, expected) in [
        (Continued, Old, "join"),
        (New, Unused(Origin::EMPTY), "wait unconfirmed"),
        (Restored, Unused(BACKUP), "wait unconfirmed"),
        (Restored, Old, "wait cluster-running"),
    ] {
        assert_eq!(
            verdict(&directory(state, 3), &Survey { is_complete: false, ..survey(3, &[peer]) }),
            expected
        );
    }
}

#[test]
fn missing_answers_neither_refute_nor_prove_a_restore() {
    let silent = Survey { dropping_for: GATE_TIMEOUT, ..survey(3, &[]) };
    assert_eq!(verdict(&directory(New, 3), &silent), "join");
    assert_eq!(verdict(&directory(Continued, 3), &silent), "join");
    assert_eq!(verdict(&directory(Restored, 3), &silent), "wait unconfirmed");

    let continued = directory(Continued, 3);
    assert_eq!(verdict(&continued, &Survey { seemed_left_out: true, ..silent }), "wait left-out");
    assert_eq!(verdict(&continued, &Survey { seemed_left_out: true, ..survey(3, &[Old]) }), "join");
}

#[test]
fn an_override_admits_one_directory_despite_one_objection() {
    let running = survey(3, &[Old, Old]);
    let mut restored = directory(Restored, 3);
    let token = restored.token(decide(&restored, &running).objection().unwrap()).unwrap();
    restored.overrides = Overrides(format!("other, {}\r\n", token.to_uppercase()));

    assert_eq!(verdict(&restored, &running), "join");
    assert_eq!(verdict(&restored, &survey(3, &[])), "wait unconfirmed");
    assert_eq!(verdict(&restored, &survey(3, &[Old, Unused(Origin::EMPTY)])), "wait other-data");

    assert_eq!(Overrides("a, b".to_owned()).flag_with("c"), "--override-refusal=a,b,c");

    restored.fingerprint = "restored again".to_owned();
    assert_eq!(verdict(&restored, &running), "refuse cluster-running");
}
