//! A DNS server for testing DNS discovery.
//!
//! Programs query the servers in `/etc/resolv.conf`. The test therefore re-executes itself in new namespaces, where
//! port 53 is free and that file can be replaced.

use std::net::UdpSocket;

use anyhow::Context;

use crate::namespaces;

const A: u16 = 1;
const SRV: u16 = 33;

/// Runs `inside` in namespaces in which DNS queries go to 127.0.0.1. `test` is the name of the calling test.
pub fn with_own_names(test: &str, inside: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    namespaces::enter(test, || {
        let dir = tempfile::tempdir()?;
        let resolv = dir.path().join("resolv.conf");
        std::fs::write(&resolv, "nameserver 127.0.0.1\n")?;
        namespaces::run(&["mount", "--bind", &resolv.to_string_lossy(), "/etc/resolv.conf"])?;
        inside()
    })
}

/// The records of the DNS server. Every `m<n>.<domain>` resolves to 127.0.0.1, and `services` lists the SRV records.
pub struct Zone {
    /// The domain that all names belong to.
    pub domain: &'static str,
    /// Each service name without the domain, and the host number and port of each of its records.
    pub services: Vec<(&'static str, Vec<(usize, u16)>)>,
}

impl Zone {
    /// Starts answering queries on a background thread.
    ///
    /// # Errors
    /// Port 53 is in use.
    pub fn serve(self) -> anyhow::Result<()> {
        let socket = UdpSocket::bind("127.0.0.1:53").context("cannot bind port 53")?;
        std::thread::spawn(move || {
            let mut bytes = [0; 1500];
            while let Ok((count, from)) = socket.recv_from(&mut bytes) {
                if let Some(answer) = self.answer(&bytes[..count]) {
                    // The client may no longer be listening.
                    let _ = socket.send_to(&answer, from);
                }
            }
        });
        Ok(())
    }

    fn answer(&self, query: &[u8]) -> Option<Vec<u8>> {
        let (mut at, mut labels) = (12, Vec::new());
        loop {
            let len = usize::from(*query.get(at)?);
            at += 1;
            if len == 0 {
                break;
            }
            labels.push(String::from_utf8_lossy(query.get(at..at + len)?).to_lowercase());
            at += len;
        }
        let name = labels.join(".");
        let kind = u16::from_be_bytes([*query.get(at)?, *query.get(at + 1)?]);
        let question = query.get(12..at + 4)?;
        let host = name.strip_suffix(&format!(".{}", self.domain));
        let service = self.services.iter().find(|(service, _)| host == Some(*service));
        let mut records = Vec::new();
        let is_known = match (service, host) {
            (Some((_, targets)), _) => {
                for (number, port) in targets.iter().filter(|_| kind == SRV) {
                    records.push(record(kind, &self.srv_data(*number, *port)));
                }
                true
            }
            (None, Some(host)) if host.starts_with('m') => {
                if kind == A {
                    records.push(record(kind, &[127, 0, 0, 1]));
                }
                true
            }
            _ => false,
        };
        let mut answer = query[..2].to_vec();
        answer.extend([0x81, if is_known { 0x80 } else { 0x83 }, 0, 1, 0, records.len() as u8, 0, 0, 0, 0]);
        answer.extend(question);
        answer.extend(records.concat());
        Some(answer)
    }

    /// Builds the data of an SRV record.
    fn srv_data(&self, number: usize, port: u16) -> Vec<u8> {
        let mut data = vec![0, 0, 0, 0];
        data.extend(port.to_be_bytes());
        for label in format!("m{number}.{}", self.domain).split('.') {
            data.push(label.len() as u8);
            data.extend(label.as_bytes());
        }
        data.push(0);
        data
    }
}

/// Builds a record for the name in the question.
fn record(kind: u16, data: &[u8]) -> Vec<u8> {
    let mut record = vec![0xc0, 12];
    record.extend(kind.to_be_bytes());
    record.extend([0, 1, 0, 0, 0, 9]);
    record.extend((data.len() as u16).to_be_bytes());
    record.extend(data);
    record
}
