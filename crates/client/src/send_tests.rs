//! Compiles only if the public futures are `Send`.

use proto::etcdserverpb as pb;

use crate::concurrency::{LockGuard, Session};
use crate::internal::{Election, Mutex, Watch};
use crate::{Client, KeepAlive, ListWatch, Options, Permission, Snapshot, Txn, WatchStream};

fn assert_send(_: impl Send) {}

const _: fn(&Client) = |client| {
    assert_send(client.compact(1));
    assert_send(client.kv().get_with("k", Default::default()));
    assert_send(client.kv().put_with("k", "v", Default::default()));
    assert_send(client.kv().delete_with("k", Default::default()));
    assert_send(client.range_stream(Default::default()));
    assert_send((client.grant(1), client.revoke(1), client.keep_alive_once(1)));
};

const _: fn(&Client, Options) = |client, options| {
    assert_send((Client::connect(options), crate::internal::dial("h")));
    assert_send((crate::discover("d", "s"), crate::discover_records("d", "s")));
    assert_send(client.call(pb::PutRequest::default()));
    assert_send(client.server_stream::<(), ()>((), "/p"));
    assert_send(client.open_stream::<(), (), _>(tokio_stream::empty(), "/p", false));
};

const _: fn(&Client) = |client| {
    assert_send((client.member_list(), client.member_add(["u"]), client.member_add_learner(["u"])));
    assert_send((client.member_promote(1), client.member_update(1, ["u"]), client.member_remove(1)));
    assert_send((client.status(), client.move_leader(1), client.snapshot()));
};

const _: fn(&Client, Permission, Permission) = |client, granted, revoked| {
    assert_send((client.auth_enable(), client.auth_disable(), client.auth_status()));
    assert_send((client.user_add("u", "p"), client.user_add_without_password("u"), client.user_get("u")));
    assert_send((client.user_list(), client.user_delete("u"), client.user_change_password("u", "p")));
    assert_send((client.user_grant_role("u", "r"), client.user_revoke_role("u", "r")));
    assert_send((client.role_add("r"), client.role_get("r"), client.role_list(), client.role_delete("r")));
    assert_send((client.role_grant_permission("r", granted), client.role_revoke_permission("r", revoked)));
};

const _: fn(&mut Watch, &mut WatchStream, &mut KeepAlive, &mut Snapshot) =
    |watch, stream, renewals, snapshot| {
        assert_send((watch.next(), stream.message(), renewals.next(), snapshot.next()));
    };

const _: fn(&Client, Session, &mut Mutex<'_>, &mut Election<'_>) = |client, session, mutex, election| {
    assert_send((Session::new(client, 1), session.done()));
    assert_send(session.close());

    assert_send(mutex.lock());
    assert_send(mutex.try_lock());
    assert_send(mutex.unlock());

    assert_send(election.campaign("v".into()));
    assert_send(election.proclaim("v".into()));
    assert_send(election.resign());
    assert_send(election.observe(drop));
    assert_send((client.election_leader("e"), client.observe_election("e", drop)));
};

const _: fn(&Client, &str, Txn, &mut ListWatch) = |client, key, txn, list| {
    let kv = client.kv();
    assert_send((
        Client::builder([key]).connect(),
        kv.get(key),
        kv.put(key, key),
        kv.delete(key),
        kv.txn(txn),
    ));
    assert_send((kv.watch(key, Default::default()), kv.list_and_watch(key), list.next()));
};

const _: fn(&Session, &str, LockGuard, &Election<'_>) = |session, name, guard, election| {
    assert_send((
        session.lock(name),
        session.try_lock(name),
        session.campaign(name, name),
        election.leader(),
    ));
    assert_send(guard.lost());
    assert_send(guard.unlock());
};
