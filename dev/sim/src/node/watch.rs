//! Opens watch streams, and schedules the steps of the watch hub's worker.

use member::health::State;
use mvcc::watch::Stream;

use super::{Action, Node, Running};
use crate::context::Context;
use crate::profile::MS;

impl Node {
    /// Opens a watch stream for a client.
    pub(crate) fn stream(&mut self, ctx: &mut Context) -> Option<Stream> {
        let running = self.running.as_mut().filter(|running| running.health.state != State::Quarantined)?;
        let stream = running.hub.stream(|| {});
        let mut running = self.running.take()?;
        self.wake_watch(&mut running, ctx);
        self.running = Some(running);
        Some(stream)
    }

    /// Wakes the watch hub after a client has used its stream.
    pub(crate) fn wake_watch_hub(&mut self, ctx: &mut Context) {
        if let Some(mut running) = self.running.take() {
            self.wake_watch(&mut running, ctx);
            self.running = Some(running);
        }
    }

    pub(super) fn wake_watch(&self, running: &mut Running, ctx: &mut Context) {
        if running.watch_at.is_none_or(|planned| planned > ctx.now + 2 * MS) {
            let delay = ctx.draw((20, 2 * MS));
            self.step_watch_in(running, ctx, delay);
        }
    }

    /// Schedules a step of the watch hub's worker after `delay`, unless an earlier step is already scheduled.
    pub(super) fn step_watch_in(&self, running: &mut Running, ctx: &mut Context, delay: u64) {
        let at = ctx.now + delay;
        if running.watch_at.is_none_or(|planned| planned > at) {
            running.watch_at = Some(at);
            self.after(ctx, delay, Action::Watch);
        }
    }
}
