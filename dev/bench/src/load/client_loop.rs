//! Drives all clients of one connection from a single task. In a closed loop, a client sends its next request when the
//! previous one is answered. In an open loop, it then waits until the connection's [`Schedule`] has an operation for it.
//!
//! When the load generator shares a core with the server, any CPU time that it uses slows the server down. The clients
//! therefore have no tasks or stream objects of their own (see [`calls`](super::calls)). The clock is read once for all
//! responses that arrive together, and the requests that follow them are sent with one system call.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::io::ReadBuf;
use tokio::time::{Sleep, sleep};

use super::calls::{Answer, Calls};
use super::ops::{Client, Operation};
use super::pace::Schedule;
use super::report::Samples;
use super::{FAILURE_BACKOFF, Window, note};
use crate::wire::{Socket, Status, unframed};

const READ_BYTES: usize = 64 << 10;

/// The state that all connections of a thread share.
pub(super) struct Shared {
    pub(super) samples: RefCell<Samples>,
    /// The scheduled operations that were never started.
    pub(super) not_started: Cell<u64>,
    /// The read buffer.
    buffer: RefCell<Vec<u8>>,
    pub(super) window: Window,
}

impl Shared {
    pub(super) fn new(window: Window) -> Rc<Self> {
        let buffer = RefCell::new(vec![0; READ_BYTES]);
        Rc::new(Self { samples: RefCell::default(), not_started: Cell::new(0), buffer, window })
    }
}

/// A client and its current operation.
struct Slot {
    client: Client,
    operation: Operation,
    begun: Instant,
    waits: bool,
}

/// A connection and its clients.
pub(super) struct ClientLoop {
    socket: Box<dyn Socket>,
    calls: Calls,
    slots: Vec<Slot>,
    /// `None` in a closed loop.
    schedule: Option<Schedule>,
    /// The clients that wait for `schedule`.
    idle: VecDeque<usize>,
    /// The clients that are pausing because their last call failed. They continue when the `backoff` timer fires.
    backing_off: Vec<usize>,
    backoff: Option<Pin<Box<Sleep>>>,
    shared: Rc<Shared>,
}

impl ClientLoop {
    pub(super) fn new(
        socket: Box<dyn Socket>,
        clients: Vec<Client>,
        schedule: Option<Schedule>,
        shared: Rc<Shared>,
    ) -> Self {
        let begun = Instant::now();
        let slot = |client: Client| Slot { client, operation: Operation::Get(0), begun, waits: false };
        let slots = clients.into_iter().map(slot).collect();
        let mut client_loop = Self {
            socket,
            calls: Calls::default(),
            slots,
            schedule,
            idle: VecDeque::new(),
            backing_off: Vec::new(),
            backoff: None,
            shared,
        };
        (0..client_loop.slots.len()).for_each(|number| client_loop.proceed(number, begun));
        client_loop
    }

    /// Runs until the measurement window has ended and all calls are answered, or until the connection fails.
    pub(super) async fn run(mut self) {
        let outcome = poll_fn(|cx| self.poll_run(cx)).await;
        let not_started = self.schedule.as_ref().map_or(0, Schedule::remaining);
        self.shared.not_started.update(|count| count + not_started);

        let is_open = self.schedule.is_some();
        if let Err(status) = outcome
            && (is_open || self.shared.window.covers(Instant::now()))
        {
            // Count every call in flight as failed. An open loop may have none, so count all its clients.
            for slot in self.slots.iter().filter(|slot| slot.waits || is_open) {
                self.shared.samples.borrow_mut().fail(slot.operation.class(), &status);
            }
        }
    }

    fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // Start loading the clients' state into the CPU cache now, so that the loading overlaps with the socket system
        // calls below.
        env::cpu_cache::prefetch(&self.slots[..]);
        self.calls.prefetch();
        loop {
            if let Some(backoff) = &mut self.backoff
                && backoff.as_mut().poll(cx).is_ready()
            {
                self.backoff = None;
                let now = Instant::now();
                std::mem::take(&mut self.backing_off)
                    .into_iter()
                    .for_each(|number| self.proceed(number, now));
            }
            let is_waiting = self.begin_due(cx)?;
            if !is_waiting && self.calls.unanswered() == 0 && self.backoff.is_none() {
                return Poll::Ready(Ok(()));
            }
            self.write(cx)?;
            ready!(self.poll_answers(cx))?;
        }
    }

    /// Gives the operations that are due to idle clients. Returns whether a client is left waiting for a later one.
    fn begin_due(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        while let Some(&number) = self.idle.front() {
            let schedule = self.schedule.as_mut().expect("only an open loop has idle clients");
            let Poll::Ready(taken) = schedule.poll_take(cx) else { return Ok(true) };
            let Some(due) = taken.map_err(Status::transport)? else { break };

            self.idle.pop_front();
            self.begin(number, due);
        }
        Ok(false)
    }

    /// Writes as much as the socket accepts.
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

    /// Reads from the socket once, and starts the next operation of every client that got a response.
    fn poll_answers(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let shared = self.shared.clone();
        let mut buffer = shared.buffer.borrow_mut();
        let mut read = ReadBuf::new(&mut buffer);
        ready!(Pin::new(&mut *self.socket).poll_read(cx, &mut read)).map_err(Status::transport)?;
        if read.filled().is_empty() {
            return Poll::Ready(Err(Status::transport("the server closed the connection")));
        }
        let now = Instant::now();
        let is_open = self.schedule.is_some();
        let (slots, mut answered) = (&mut self.slots, Vec::new());
        let ended = |answer: Answer<'_>| {
            let Slot { client, operation, begun, waits } = &mut slots[answer.number];
            *waits = false;
            let status = Status::from_head(answer.last).unwrap_or_else(|| Err(Status::missing()));
            let result = status.and_then(|()| match operation.wants_answer() {
                true => client.learn(*operation, unframed(answer.body)?),
                false => Ok(()),
            });
            answered.push((answer.number, result.is_ok()));
            // An open loop also counts late responses. Otherwise the slow ones at the end would be left out.
            if shared.window.covers(if is_open { *begun } else { now }) {
                note(&shared.samples, operation.class(), result, now - *begun);
            }
        };
        self.calls.receive(read.filled(), ended).map_err(Status::transport)?;
        for (number, succeeded) in answered {
            if succeeded {
                self.proceed(number, now);
            } else {
                self.backing_off.push(number);
                self.backoff.get_or_insert_with(|| Box::pin(sleep(FAILURE_BACKOFF)));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Lets a client that has no call in flight continue.
    fn proceed(&mut self, number: usize, now: Instant) {
        if self.schedule.is_some() {
            self.idle.push_back(number);
        } else {
            self.begin(number, now);
        }
    }

    /// Starts a client's next operation, unless the measurement window has ended.
    fn begin(&mut self, number: usize, now: Instant) {
        if now >= self.shared.window.end {
            return;
        }
        let Slot { client, operation, begun, waits } = &mut self.slots[number];
        (*operation, *begun, *waits) = (client.next(), now, true);
        let (head, wants_answer) = (client.method(*operation).0.clone(), operation.wants_answer());
        self.calls.begin(number, &head, wants_answer, |out| client.write(*operation, out));
    }
}
