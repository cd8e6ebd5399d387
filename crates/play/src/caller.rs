//! Finds the process at the other end of a local TCP connection.
//!
//! The kernel is asked for the one socket through `sock_diag`. `/proc/net/tcp` is only a fallback, because it has
//! thousands of rows while tests run. Neither needs privileges for processes of the same user.

use std::net::{SocketAddr, SocketAddrV4};
use std::path::PathBuf;

/// Returns the inode of the socket with these addresses, or `None` if it is closed.
pub(crate) fn inode_of(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let inode = env::platform::socket_inode(local, remote).unwrap_or_else(|_| look_up(local, remote));
    inode.filter(|inode| *inode != 0)
}

/// Finds the inode in `/proc/net/tcp`.
fn look_up(local: SocketAddrV4, remote: SocketAddrV4) -> Option<u64> {
    let mut sockets = env::tcp_table::sockets("/proc/self");
    let found =
        sockets.find(|socket| socket.local_address == local.into() && socket.remote_address == remote.into());
    Some(found?.inode)
}

/// Returns whether a process or one of its descendants has this socket open.
pub fn holds(process: u32, inode: u64) -> bool {
    let Ok(files) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let name = format!("socket:[{inode}]");
    let is_it = |link: PathBuf| link.as_os_str() == &*name;
    files.flatten().any(|file| std::fs::read_link(file.path()).is_ok_and(is_it))
        || children(process).into_iter().any(|child| holds(child, inode))
}

/// Returns the child processes that the main thread of `process` started. Children of other threads are not needed: the
/// purpose is to find a server started by a wrapper script, and scripts have only one thread.
fn children(process: u32) -> Vec<u32> {
    let listed = std::fs::read_to_string(format!("/proc/{process}/task/{process}/children"));
    listed.unwrap_or_default().split_ascii_whitespace().filter_map(|id| id.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_caller_is_found_until_it_hangs_up() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let caller = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (caller.local_addr().unwrap(), caller.peer_addr().unwrap());
        let (accepted, _) = listener.accept().unwrap();
        let inode = inode_of(local, remote).unwrap();
        assert!(holds(std::process::id(), inode));
        assert_ne!(inode_of(remote, local).unwrap(), inode, "the other end has its own inode");
        let (SocketAddr::V4(local_v4), SocketAddr::V4(remote_v4)) = (local, remote) else { panic!() };
        assert_eq!(look_up(local_v4, remote_v4), Some(inode));
        drop((caller, accepted));

        // A process that another test is starting holds copies of the descriptors for a moment.
        let wait = waiting::Wait::up_to(std::time::Duration::from_secs(30));
        wait.block_until("the socket is gone", || Ok(inode_of(local, remote).is_none())).unwrap();
    }

    #[test]
    fn a_server_behind_a_script_is_found_as_well() {
        let (socket, other_end) = UnixStream::pair().unwrap();
        let inode = rustix::fs::fstat(&socket).unwrap().st_ino;
        let mut script = Command::new("/bin/sh")
            .args(["-c", "exec 3<&0; cat <&3 & exec 3<&- </dev/null; echo up; wait"])
            .stdin(OwnedFd::from(socket))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        script.stdout.as_mut().unwrap().read_exact(&mut [0; 3]).unwrap();
        assert!(holds(script.id(), inode));
        assert!(!holds(script.id(), inode + 1));
        // Closing the socket makes both the script and `cat` exit.
        drop(other_end);
        assert!(script.wait().unwrap().success());
    }
}
