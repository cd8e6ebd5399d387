//! Hashes and verifies passwords on dedicated threads.
//!
//! - The number of hashing threads is at most half the number of cores. They run in the idle scheduling class
//!   (`SCHED_IDLE`). In a test with 100 simultaneous first logins, the p99 latency of other clients' puts grew by a
//!   factor of 2.9 with threads at niceness 10, but only by a factor of 1.1 with threads in the idle class.
//! - If a job gets no CPU time on a busy machine, a helper thread in the normal scheduling class runs the job again.
//!   The helper then keeps working until the queue is empty. A new thread is needed because leaving the idle class
//!   requires a privilege that members rarely have.
//! - Users are served round-robin, so guessing one user's password delays only that user.
//! - The queue is bounded, both per user and in total. Logins beyond those limits are rejected.
//!
//! The threads start with the first job and stop with the member.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::password::{self, Verified};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::error::Error;

/// The maximum number of queued jobs per user.
const MAX_WAITING_PER_USER: usize = 64;
/// The maximum number of queued jobs in total.
const MAX_WAITING: usize = 4096;
/// The niceness of the threads if the idle scheduling class is not available.
const NICENESS: i32 = 10;
/// If a password hash at the default bcrypt cost has not finished after this time, its low-priority thread is assumed
/// to be getting no CPU time. The value is four times the normal duration of such a hash.
const STARVATION_TIMEOUT: Duration = Duration::from_millis(250);

/// A hashing job. If it is starved of CPU, a helper thread runs it a second time, and the result that arrives first is
/// used.
type Job = Arc<dyn Fn() + Send + Sync>;

/// Hashes and verifies passwords without blocking the calling thread.
pub struct Passwords {
    cost: u32,
    verified: Arc<Verified>,
    queue: Arc<Queue>,
    /// The time after which a hash at the configured cost is considered starved.
    starvation_timeout: Duration,
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Default)]
struct State {
    /// The users that have queued jobs, in round-robin order. Each appears once.
    turns: VecDeque<String>,
    waiting: HashMap<String, VecDeque<Job>>,
    count: usize,
    threads: usize,
    /// The jobs that the idle-class threads are running.
    hashing: Vec<Hashing>,
    /// When an idle-class hashing thread last started a job.
    progress: Option<Instant>,
    /// The number of helper threads in the normal scheduling class. They exit when the queue is empty.
    helpers: usize,
    closed: bool,
}

struct Hashing {
    job: Job,
    since: Instant,
    /// Whether a helper thread is also running this job.
    is_helped: bool,
}

impl Hashing {
    fn is_starved(&self, timeout: Duration) -> bool {
        !self.is_helped && self.since.elapsed() >= timeout
    }
}

impl Passwords {
    /// Creates a hasher with the given bcrypt cost.
    pub fn new(cost: u32) -> Self {
        let mut key = [0; 32];
        draw(&mut key);
        let extra_cost = cost.saturating_sub(password::DEFAULT_COST);
        let starvation_timeout =
            STARVATION_TIMEOUT.saturating_mul(1_u32.checked_shl(extra_cost).unwrap_or(u32::MAX));
        Self { cost, verified: Arc::new(Verified::new(key)), queue: Arc::default(), starvation_timeout }
    }

    /// Returns the bcrypt hash of a password.
    ///
    /// # Errors
    /// Fails if the password is too long or the queue is full.
    pub async fn hash(&self, user: &str, password: String) -> Result<String, Error> {
        let (mut salt, cost) = ([0; 16], self.cost);
        draw(&mut salt);
        let hashed = self.run(user, move || password::hash(&password, cost, salt)).await?;
        hashed.map_err(|error| Error::Other(error.to_string()))
    }

    /// Returns whether `password` matches the hash `stored`, which was read at auth revision `revision`.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub async fn check(
        &self,
        user: &str,
        revision: u64,
        stored: bytes::Bytes,
        password: &str,
    ) -> Result<bool, Error> {
        if self.verified.knows(revision, &stored, password) {
            return Ok(true);
        }
        let (verified, password) = (self.verified.clone(), password.to_owned());
        self.run(user, move || {
            // Check the cache of verified passwords again. While this job was queued, an earlier job may have
            // verified the same password.
            if verified.knows(revision, &stored, &password) {
                return true;
            }
            let right = password::verify(&stored, &password);
            if right {
                verified.remember(revision, &stored, &password);
            }
            right
        })
        .await
    }

    /// Like [`Passwords::check`], but always computes the hash, as etcd does.
    pub(super) async fn check_uncached(
        &self,
        user: &str,
        stored: bytes::Bytes,
        password: &str,
    ) -> Result<bool, Error> {
        let password = password.to_owned();
        self.run(user, move || password::verify(&stored, &password)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        user: &str,
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        let sender = Mutex::new(Some(sender));
        self.push(
            user,
            Arc::new(move || {
                // Skip the work if the caller has stopped waiting, or if another run of this job has already sent the
                // result.
                if sender.lock().as_ref().is_some_and(|sender| !sender.is_closed()) {
                    let answer = work();
                    // The thread that the answer wakes preempts this one, possibly for seconds. A helper that runs this
                    // job again must not find the lock held.
                    let sender = sender.lock().take();
                    sender.map(|sender| sender.send(answer));
                }
            }),
        )?;
        let mut receiver = receiver;
        loop {
            match tokio::time::timeout(self.starvation_timeout, &mut receiver).await {
                Ok(answer) => return answer.map_err(|_| Error::Stopped),
                Err(_) => self.queue.help(self.starvation_timeout),
            }
        }
    }

    fn push(&self, user: &str, job: Job) -> Result<(), Error> {
        let mut state = self.queue.state.lock();
        let State { turns, waiting, count, threads, closed, .. } = &mut *state;
        if *closed {
            return Err(Error::Stopped);
        }
        if *count >= MAX_WAITING || waiting.get(user).is_some_and(|own| own.len() >= MAX_WAITING_PER_USER) {
            return Err(Error::TooManyRequests);
        }
        let own = waiting.entry(user.to_owned()).or_default();
        if own.is_empty() {
            turns.push_back(user.to_owned());
        }
        own.push_back(job);
        *count += 1;
        if *threads < thread_limit() {
            let queue = self.queue.clone();
            let started =
                std::thread::Builder::new().name("password".to_owned()).spawn(move || queue.serve());
            match started {
                Ok(_) => *threads += 1,
                Err(error) if *threads == 0 => {
                    return Err(Error::Other(format!("cannot start a password hashing thread: {error}")));
                }
                Err(_) => {}
            }
        }
        // Release the mutex before waking a hashing thread. Otherwise the mutex would be handed directly to that
        // thread. It runs at idle priority, so it might not be scheduled for a long time, and every other thread that
        // needs the mutex would wait.
        drop(state);
        self.queue.wake.notify_one();
        Ok(())
    }
}

impl Drop for Passwords {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        *state = State { closed: true, ..State::default() };
        drop(state);
        self.queue.wake.notify_all();
    }
}

impl Queue {
    fn serve(&self) {
        // Lower the priority of hashing. If that fails, hashing still works but competes with serving requests.
        env::scheduler::restore_default_slices();
        if !env::platform::become_idle() {
            env::platform::lower_thread_priority(NICENESS);
        }
        while let Some(job) = self.next() {
            job();
            self.state.lock().hashing.retain(|hashing| !Arc::ptr_eq(&hashing.job, &job));
        }
    }

    fn next(&self) -> Option<Job> {
        let mut state = self.state.lock();
        loop {
            if state.closed {
                return None;
            }
            if let Some(job) = state.take() {
                let since = Instant::now();
                state.progress = Some(since);
                state.hashing.push(Hashing { job: job.clone(), since, is_helped: false });
                return Some(job);
            }
            self.wake.wait(&mut state);
        }
    }

    /// If the hashing threads get no CPU time, starts a helper thread. It reruns the stalled jobs, and then runs the
    /// queued jobs.
    fn help(self: &Arc<Self>, starvation_timeout: Duration) {
        let mut state = self.state.lock();
        // The hashing threads are considered starved if none of them has started a job within the timeout, or if
        // one of them has not finished its job.
        let is_starving = state.progress.is_none_or(|last| last.elapsed() >= starvation_timeout)
            || state.hashing.iter().any(|hashing| hashing.is_starved(starvation_timeout));
        if !is_starving || state.helpers >= thread_limit() {
            return;
        }
        let queue = self.clone();
        // The helper runs at normal priority, because a new thread inherits the scheduling class of the thread that
        // creates it, and this code runs on a worker thread.
        let started = std::thread::Builder::new().name("password".to_owned());
        if started.spawn(move || queue.run_helper(starvation_timeout)).is_ok() {
            state.helpers += 1;
        }
    }

    fn run_helper(&self, starvation_timeout: Duration) {
        env::scheduler::restore_default_slices();
        loop {
            let mut state = self.state.lock();
            let Some(job) = state.take_starving(starvation_timeout).or_else(|| state.take()) else {
                return state.helpers = state.helpers.saturating_sub(1);
            };
            drop(state);
            job();
        }
    }
}

impl State {
    /// Finds a hashing job that a low-priority thread started at least `starvation_timeout` ago and has not finished.
    /// Returns it so that the calling helper thread can run it again at normal priority. Each job is returned only
    /// once.
    fn take_starving(&mut self, starvation_timeout: Duration) -> Option<Job> {
        let hashing = self.hashing.iter_mut().find(|hashing| hashing.is_starved(starvation_timeout))?;
        hashing.is_helped = true;
        Some(hashing.job.clone())
    }

    /// Takes the oldest job of the next user, and moves that user to the end of the queue.
    fn take(&mut self) -> Option<Job> {
        let user = self.turns.pop_front()?;
        let own = self.waiting.get_mut(&user)?;
        let job = own.pop_front();
        self.count -= 1;
        if own.is_empty() {
            self.waiting.remove(&user);
        } else {
            self.turns.push_back(user);
        }
        job
    }
}

fn thread_limit() -> usize {
    (crate::cores::usable() / 2).max(1)
}

/// Fills `bytes` with random data from the operating system.
///
/// # Panics
/// Panics if the operating system cannot provide random data, because no secret can be generated without it.
pub fn draw(bytes: &mut [u8]) {
    env::platform::fill_random(bytes).expect("getrandom failed");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_take_turns() {
        let mut state = State::default();
        let done: Arc<Mutex<Vec<&str>>> = Arc::default();
        for user in ["a", "a", "a", "b", "c", "b"] {
            let done = done.clone();
            let own = state.waiting.entry(user.to_owned()).or_default();
            if own.is_empty() {
                state.turns.push_back(user.to_owned());
            }
            own.push_back(Arc::new(move || done.lock().push(user)));
            state.count += 1;
        }
        while let Some(job) = state.take() {
            job();
        }
        assert_eq!(*done.lock(), ["a", "b", "c", "a", "b", "a"]);
        assert!(state.count == 0 && state.waiting.is_empty());
    }

    #[tokio::test]
    async fn one_user_cannot_fill_the_queue() {
        let passwords = Passwords::new(4);
        // Block all hashing threads.
        let (release, held) = std::sync::mpsc::channel::<()>();
        let held = Arc::new(Mutex::new(held));
        for number in 0..thread_limit() {
            let held = held.clone();
            let hold = move || held.lock().recv().expect_err("nothing is ever sent");
            // Use a different user for each blocking job, so that all of them run before the guesser's jobs.
            passwords.push(&format!("holder {number}"), Arc::new(move || _ = hold())).unwrap();
        }
        // The blocking jobs belong to other users, so it does not matter whether they are still queued.
        for _ in 0..MAX_WAITING_PER_USER {
            passwords.push("guesser", Arc::new(|| {})).unwrap();
        }
        assert_eq!(passwords.push("guesser", Arc::new(|| {})), Err(Error::TooManyRequests));
        passwords.push("other", Arc::new(|| {})).unwrap();
        drop(release);
        assert!(passwords.hash("other", "pw".to_owned()).await.unwrap().starts_with("$2a$04$"));
    }

    env::linux_only! {
        #[test]
        fn a_helper_runs_starved_and_queued_jobs() {
            let passwords = Passwords::new(4);
            let (sender, receiver) = std::sync::mpsc::channel();
            let (release, held) = std::sync::mpsc::channel::<()>();
            let held = Mutex::new(held);
            let job: Job = Arc::new(move || {
                // SAFETY: the call has no preconditions.
                let is_idle = unsafe { libc::sched_getscheduler(0) } == libc::SCHED_IDLE;
                let _ = sender.send(is_idle);
                if is_idle {
                    let _ = held.lock().recv();
                }
            });
            for _ in 0..thread_limit() {
                passwords.push("u", job.clone()).unwrap();
            }
            for _ in 0..thread_limit() {
                assert_eq!(receiver.recv(), Ok(true));
            }
            passwords.push("v", job.clone()).unwrap();
            passwords.queue.help(Duration::from_secs(3600));
            assert_eq!(passwords.queue.state.lock().helpers, 0, "no helper starts before the timeout");
            passwords.queue.help(Duration::ZERO);
            let rest = || {
                while passwords.queue.state.lock().helpers > 0 {
                    std::thread::yield_now();
                }
            };
            for _ in 0..=thread_limit() {
                assert_eq!(receiver.recv(), Ok(false));
            }
            rest();
            // The idle-class threads are still blocked in jobs that helpers have completed.
            passwords.push("w", job).unwrap();
            passwords.queue.help(Duration::ZERO);
            assert_eq!(receiver.recv(), Ok(false));
            rest();
            drop(release);
        }
    }

    #[tokio::test]
    async fn a_thread_that_stalls_while_it_answers_does_not_block_a_helper() {
        use std::sync::Barrier;
        use std::task::{Context, Wake, Waker};

        struct Stalling(Barrier);
        impl Wake for Stalling {
            fn wake(self: Arc<Self>) {
                self.0.wait();
                self.0.wait();
            }
        }

        let passwords = Passwords::new(20);
        let stalling = Arc::new(Stalling(Barrier::new(2)));
        let gate = stalling.clone();
        let answer = std::pin::pin!(passwords.run("u", move || gate.0.wait()));
        assert!(answer.poll(&mut Context::from_waker(&Waker::from(stalling.clone()))).is_pending());

        // Let the job finish, and wait until its thread wakes the caller.
        stalling.0.wait();
        stalling.0.wait();
        passwords.queue.run_helper(Duration::ZERO);
        assert!(passwords.queue.state.lock().hashing[0].is_helped);
        stalling.0.wait();
    }

    #[tokio::test]
    async fn a_right_password_is_hashed_once() {
        let passwords = Passwords::new(4);
        let stored: bytes::Bytes = passwords.hash("u", "pw".to_owned()).await.unwrap().into();
        assert!(passwords.check("u", 3, stored.clone(), "pw").await.unwrap());
        assert!(passwords.verified.knows(3, &stored, "pw"));
        assert!(!passwords.check("u", 3, stored.clone(), "pw2").await.unwrap());
        assert!(!passwords.verified.knows(3, &stored, "pw2"));
        assert_eq!(
            passwords.hash("u", "x".repeat(73)).await,
            Err(Error::Other("bcrypt: password length exceeds 72 bytes".to_owned()))
        );
    }
}
