//! The cryptography that returning clients need, without a server: their handshakes, and one hash for each password.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use auth::password::{DEFAULT_COST, hash};
use futures_util::future::try_join_all;

use super::clients::{password, user};
use crate::process::Cores;
use crate::wire::{dial, local_runtime};

/// Returns the sum of both times. One thread on `cores` accepts the connections, and all of them share the hashes.
pub(super) fn time(
    files: &tls::Settings,
    cores: &Cores,
    clients: usize,
    users: usize,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    shake_hands(files, cores, clients)?;
    hash_passwords(cores, users)?;
    Ok(begun.elapsed())
}

fn shake_hands(files: &tls::Settings, cores: &Cores, clients: usize) -> anyhow::Result<()> {
    let settings = tls::Settings { trusted_ca_file: String::new(), ..files.clone() };
    let acceptor = tls::Acceptor::new(&settings, &["h2"], Arc::new(|_| {}))?;

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    rustix::net::listen(&listener, clients.try_into()?)?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?.to_string();

    let cores = cores.clone();
    let server = thread::spawn(move || {
        cores.pin_this_thread()?;
        local_runtime()?.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            let mut handshakes = tokio::task::JoinSet::new();
            for _ in 0..clients {
                let (socket, remote) = listener.accept().await?;
                socket.set_nodelay(true)?;
                let acceptor = acceptor.clone();
                handshakes.spawn_local(async move { acceptor.accept(socket, Some(remote)).await.ok() });
            }

            let streams = handshakes.join_all().await;
            anyhow::ensure!(streams.iter().all(Option::is_some), "a handshake of the control failed");
            anyhow::Ok(())
        })
    });

    let runtime = local_runtime()?;
    let _sockets = runtime.block_on(try_join_all((0..clients).map(|_| dial(&address))))?;
    server.join().expect("accepting connections does not panic")
}

fn hash_passwords(cores: &Cores, users: usize) -> anyhow::Result<()> {
    let hash_share = |first| {
        cores.pin_this_thread()?;
        for number in (first..users).step_by(cores.0.len()) {
            std::hint::black_box(hash(password(&user(number)), DEFAULT_COST, [0; 16])?);
        }
        anyhow::Ok(())
    };

    thread::scope(|scope| {
        let threads: Vec<_> =
            (0..cores.0.len()).map(|first| scope.spawn(move || hash_share(first))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("hashing does not panic"))
    })
}
