//! The playground's event log: elections, votes, alarms and the user's commands, as plain sentences.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use tokio::time::Instant;

use crate::terminal;

/// The number of events kept for the page.
const KEPT: usize = 60;

/// The kind of an event, which determines its colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A command from the user or a lesson.
    Act,
    /// A normal event in the cluster.
    Event,
    /// A problem that deserves attention.
    Problem,
}

impl Kind {
    /// Returns the name that the page uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Act => "act",
            Self::Event => "event",
            Self::Problem => "trouble",
        }
    }
}

pub struct Entry {
    /// A sequence number that identifies the event.
    pub number: u64,
    /// The time since the playground started.
    pub seconds: f64,
    /// The kind of the event.
    pub kind: Kind,
    pub text: String,
}

/// The most recent events.
pub struct EventLog {
    begun: Instant,
    next: Cell<u64>,
    lines: RefCell<VecDeque<Entry>>,
    /// Whether events are also printed to the terminal.
    prints: Cell<bool>,
}

impl EventLog {
    /// Creates an empty event log.
    pub fn new() -> Self {
        Self {
            begun: Instant::now(),
            next: Cell::new(1),
            lines: RefCell::default(),
            prints: Cell::new(false),
        }
    }

    /// Prints all further events to the terminal too.
    pub fn print_from_now_on(&self) {
        self.prints.set(true);
    }

    pub fn record(&self, kind: Kind, text: impl Into<String>) {
        let (text, seconds) = (text.into(), self.begun.elapsed().as_secs_f64());
        if self.prints.get() && kind != Kind::Act {
            terminal::print(format_args!("{seconds:7.1} s  {text}"));
        }
        let mut lines = self.lines.borrow_mut();
        lines.push_back(Entry { number: self.next.replace(self.next.get() + 1), seconds, kind, text });
        if lines.len() > KEPT {
            lines.pop_front();
        }
    }

    /// Calls `take` for each event, oldest first.
    pub fn each(&self, take: impl FnMut(&Entry)) {
        self.lines.borrow().iter().for_each(take);
    }
}
