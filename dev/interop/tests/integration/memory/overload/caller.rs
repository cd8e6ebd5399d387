//! One client of an overloaded member.

use std::time::Duration;

use anyhow::{Context, ensure};
use bench::wire::{Channel, Duplex, Method, frame_raw};
use json_api::answer::Generation;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::cases::Case;

const WINDOW_BYTES: u32 = 64 << 10;
/// A slow client reads 2 MB per second.
const SLOW_BYTE: Duration = Duration::from_nanos(500);

#[derive(Clone, Copy, PartialEq)]
pub enum Behaviour {
    Prompt,
    Slow,
    StopsReading,
    StopsSending,
}

#[derive(Debug)]
pub enum Route {
    Grpc(String),
    Json(String),
}

/// A call, which stays open until it is dropped.
pub enum Call {
    Grpc { stream: Duplex, _channel: Channel },
    Json(TcpStream),
}

impl Call {
    pub async fn run(
        authority: &str,
        route: &Route,
        case: Case,
        behaviour: Behaviour,
    ) -> anyhow::Result<Self> {
        let withheld = usize::from(behaviour == Behaviour::StopsSending);
        let mut call = Self::send(authority, route, case.json(), withheld).await?;

        let mut left = match behaviour {
            Behaviour::StopsSending => 0,
            Behaviour::StopsReading => case.enough_bytes.min(1000),
            Behaviour::Prompt | Behaviour::Slow => case.enough_bytes,
        };
        while left > 0
            && let Some(bytes) = call.read().await?
        {
            left = left.saturating_sub(bytes);
            if behaviour == Behaviour::Slow {
                tokio::time::sleep(SLOW_BYTE * bytes as u32).await;
            }
        }
        Ok(call)
    }

    async fn send(authority: &str, route: &Route, json: String, withheld: usize) -> anyhow::Result<Self> {
        match route {
            Route::Grpc(path) => {
                let (request, _) =
                    json_api::routes::messages(&path.replace("v1alpha", "v1")).context("no such method")?;
                let frame = frame_raw(&Generation::Second.decode(request, json.as_bytes())?);

                let channel = Channel::connect_with_windows(authority, WINDOW_BYTES, WINDOW_BYTES).await?;
                let mut stream = channel.open(&Method::new(authority, path)?).await?;
                stream.send_frame(frame.slice(..frame.len() - withheld))?;
                Ok(Self::Grpc { stream, _channel: channel })
            }
            Route::Json(path) => {
                let length = json.len();
                let text = format!(
                    "POST {path} HTTP/1.1\r\nhost: h\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{json}"
                );

                let socket = TcpSocket::new_v4()?;
                socket.set_recv_buffer_size(WINDOW_BYTES)?;
                let mut socket = socket.connect(authority.parse()?).await?;
                socket.write_all(&text.as_bytes()[..text.len() - withheld]).await?;
                if withheld == 0 {
                    let mut status = [0; 12];
                    socket.read_exact(&mut status).await?;
                    ensure!(status.ends_with(b"200"), "{}", status.escape_ascii());
                }
                Ok(Self::Json(socket))
            }
        }
    }

    /// Returns the size of the next piece of the response.
    async fn read(&mut self) -> anyhow::Result<Option<usize>> {
        Ok(match self {
            Self::Grpc { stream, .. } => stream.chunk().await?.map(|chunk| chunk.len()),
            Self::Json(socket) => {
                let mut buffer = Vec::with_capacity(WINDOW_BYTES as usize);
                Some(socket.read_buf(&mut buffer).await?).filter(|bytes| *bytes > 0)
            }
        })
    }
}
