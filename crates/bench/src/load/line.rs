//! A connection and its clients in a closed loop, as one state: answers come, the next requests leave.
//!
//! What the load uses of a core that it shares with the server is missing there. So the clients of a connection
//! have no tasks and no streams of their own ([`calls`](super::calls)), a look at the clock serves all answers that came
//! together, and the requests that follow them leave with one call of the kernel.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::io::ReadBuf;
use tokio::time::{Sleep, sleep};

use super::calls::{Answer, Calls};
use super::ops::{Client, Operation};
use super::report::Samples;
use super::{AFTER_FAILURE, Window, note};
use crate::wire::{Socket, Status, unframed};

const READ_BYTES: usize = 64 << 10;

/// What all lines of a thread share.
pub(super) struct Shared {
    pub(super) samples: RefCell<Samples>,
    /// What was read last.
    buffer: RefCell<Vec<u8>>,
    pub(super) window: Window,
}

impl Shared {
    pub(super) fn new(window: Window) -> Rc<Self> {
        let buffer = RefCell::new(vec![0; READ_BYTES]);
        Rc::new(Self { samples: RefCell::default(), buffer, window })
    }
}

/// A client and what it waits for.
struct Seat {
    client: Client,
    operation: Operation,
    begun: Instant,
    waits: bool,
}

/// A connection and its clients.
pub(super) struct Line {
    socket: Box<dyn Socket>,
    calls: Calls,
    seats: Vec<Seat>,
    /// Clients whose last call failed, and the time until they go on.
    resting: Vec<usize>,
    rest: Option<Pin<Box<Sleep>>>,
    shared: Rc<Shared>,
}

impl Line {
    pub(super) fn new(socket: Box<dyn Socket>, clients: Vec<Client>, shared: Rc<Shared>) -> Self {
        let begun = Instant::now();
        let seat = |client: Client| Seat { client, operation: Operation::Get(0), begun, waits: false };
        let seats = clients.into_iter().map(seat).collect();
        let mut line =
            Self { socket, calls: Calls::default(), seats, resting: Vec::new(), rest: None, shared };
        (0..line.seats.len()).for_each(|number| line.begin(number, begun));
        line
    }

    /// Runs until the window is over and everything is answered, or the connection ends.
    pub(super) async fn run(mut self) {
        let outcome = poll_fn(|cx| self.poll_turn(cx)).await;
        if let Err(status) = outcome
            && self.shared.window.covers(Instant::now())
        {
            // Who waits for an answer gets none.
            for seat in self.seats.iter().filter(|seat| seat.waits) {
                self.shared.samples.borrow_mut().fail(seat.operation.class(), &status);
            }
        }
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // It comes while the kernel is asked.
        env::cache::prefetch(&self.seats[..]);
        self.calls.prefetch();
        loop {
            if let Some(rest) = &mut self.rest
                && rest.as_mut().poll(cx).is_ready()
            {
                self.rest = None;
                let now = Instant::now();
                std::mem::take(&mut self.resting).into_iter().for_each(|number| self.begin(number, now));
            }
            if self.calls.unanswered() == 0 && self.rest.is_none() {
                return Poll::Ready(Ok(()));
            }
            self.write(cx)?;
            ready!(self.poll_answers(cx))?;
        }
    }

    /// Writes as much as the socket takes.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        let output = self.calls.output();
        while !output.is_empty() {
            match Pin::new(&mut *self.socket).poll_write(cx, output) {
                Poll::Ready(written) => drop(output.drain(..written.map_err(Status::transport)?)),
                Poll::Pending => return Ok(()),
            }
        }
        match Pin::new(&mut *self.socket).poll_flush(cx) {
            Poll::Ready(flushed) => flushed.map_err(Status::transport),
            Poll::Pending => Ok(()),
        }
    }

    /// Reads once, and lets the clients whose answers came go on.
    fn poll_answers(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let shared = self.shared.clone();
        let mut buffer = shared.buffer.borrow_mut();
        let mut read = ReadBuf::new(&mut buffer);
        ready!(Pin::new(&mut *self.socket).poll_read(cx, &mut read)).map_err(Status::transport)?;
        if read.filled().is_empty() {
            return Poll::Ready(Err(Status::transport("the server closed the connection")));
        }
        let now = Instant::now();
        let (seats, mut answered) = (&mut self.seats, Vec::new());
        let ended = |answer: Answer<'_>| {
            let Seat { client, operation, begun, waits } = &mut seats[answer.number];
            *waits = false;
            let status = Status::from_head(answer.last).unwrap_or_else(|| Err(Status::missing()));
            let result = status.and_then(|()| match operation.wants_answer() {
                true => client.learn(*operation, unframed(answer.body)?),
                false => Ok(()),
            });
            answered.push((answer.number, result.is_ok()));
            if shared.window.covers(now) {
                note(&shared.samples, operation.class(), result, now - *begun);
            }
        };
        self.calls.receive(read.filled(), ended).map_err(Status::transport)?;
        for (number, succeeded) in answered {
            if succeeded {
                self.begin(number, now);
            } else {
                self.resting.push(number);
                self.rest.get_or_insert_with(|| Box::pin(sleep(AFTER_FAILURE)));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Lets a client begin its next operation, unless the window is over.
    fn begin(&mut self, number: usize, now: Instant) {
        if now >= self.shared.window.end {
            return;
        }
        let Seat { client, operation, begun, waits } = &mut self.seats[number];
        (*operation, *begun, *waits) = (client.next(), now, true);
        let (head, wants_answer) = (client.method(*operation).0.clone(), operation.wants_answer());
        self.calls.begin(number, &head, wants_answer, |out| client.write(*operation, out));
    }
}
