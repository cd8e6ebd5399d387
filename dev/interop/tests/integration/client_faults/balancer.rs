//! HAProxy and nginx in front of a cluster, with their default limits.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use interop::cluster::eventually;
use interop::member::free_port;
use tempfile::TempDir;

/// The process is killed on drop.
pub struct Balancer {
    pub authority: String,
    child: Child,
    _directory: TempDir,
}

impl Balancer {
    /// Balances each request.
    pub fn haproxy(members: &[String]) -> Result<Self> {
        Self::haproxy_in_mode("http", "proto h2", members)
    }

    /// Balances whole connections, as a Kubernetes Service does.
    pub fn haproxy_tcp(members: &[String]) -> Result<Self> {
        Self::haproxy_in_mode("tcp", "", members)
    }

    fn haproxy_in_mode(mode: &str, protocol: &str, members: &[String]) -> Result<Self> {
        let servers: Vec<_> =
            members.iter().map(|member| format!("server {member} {member} {protocol}")).collect();
        Self::start("haproxy", &["-db", "-f"], |authority| {
            format!(
                "global
                   maxconn 200
                 listen etcd
                   mode {mode}
                   bind {authority} {protocol}
                   balance roundrobin
                   option redispatch 1
                   timeout connect 5s
                   timeout client 50s
                   timeout server 50s
                   {}\n",
                servers.join("\n")
            )
        })
    }

    pub fn nginx(members: &[String]) -> Result<Self> {
        let servers: Vec<_> = members.iter().map(|member| format!("server {member} max_fails=0;")).collect();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {name};"));
        Self::start("nginx", &["-p", ".", "-e", "log", "-c"], |authority| {
            format!(
                "daemon off; master_process off; pid pid; events {{}}
                 http {{
                   access_log off; {}
                   upstream etcd {{ {} }}
                   server {{ listen {authority} http2; location / {{ grpc_pass grpc://etcd; }} }}
                 }}",
                paths.concat(),
                servers.concat()
            )
        })
    }

    fn start(program: &str, args: &[&str], config: impl FnOnce(&str) -> String) -> Result<Self> {
        let authority = format!("127.0.0.1:{}", free_port()?);
        let directory = tempfile::tempdir()?;
        let config_file = directory.path().join("config");
        std::fs::write(&config_file, config(&authority))?;

        let child = Command::new(program)
            .args(args)
            .arg(config_file)
            .env("PATH", std::env::var("PATH")? + ":/usr/sbin")
            .current_dir(&directory)
            .stdin(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot start {program}"))?;

        let mut balancer = Self { authority, child, _directory: directory };
        eventually("the load balancer listens", || {
            ensure!(balancer.child.try_wait()?.is_none(), "{program} has exited");
            Ok(TcpStream::connect(&balancer.authority).is_ok())
        })?;
        Ok(balancer)
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
