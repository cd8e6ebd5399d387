//! Tunnels a connection through an HTTP proxy with `CONNECT`.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use types::Proxy;

/// The size limit for the proxy's response.
const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// Asks the proxy at the other end of `stream` to open a tunnel to `target`.
///
/// # Errors
/// The outer error is a failure of the connection. The inner error is the status with which the proxy has refused.
pub async fn open<S>(stream: &mut S, proxy: &Proxy, target: &str) -> io::Result<Result<(), String>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    stream.write_all(proxy.tunnel_request(target).as_bytes()).await?;
    stream.flush().await?;

    let mut response = Vec::new();
    // Read one byte at a time, because the bytes after the proxy's response come from the target.
    while !response.ends_with(b"\r\n\r\n") && response.len() < MAX_RESPONSE_BYTES {
        response.push(stream.read_u8().await?);
    }
    Ok(Proxy::check_tunnel(&String::from_utf8_lossy(&response)))
}
