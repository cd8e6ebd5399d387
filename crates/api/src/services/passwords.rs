//! Hashes and verifies passwords on dedicated threads.
//!
//! - There is at most one hashing thread per core, so other requests compete with few threads. Under a CPU quota there
//!   are half as many, because the kernel pauses the whole process, including Raft, once the quota is used up.
//! - The threads run at normal priority, because a lower one would also yield to other programs, and logins would time
//!   out on a busy host.
//! - Users are served round-robin, so guessing one user's password delays only that user.
//! - Logins with the same user and password share one job. All clients of a stopped member arrive at once.
//! - The queue is bounded, both per user and in total. Logins beyond those limits are rejected.
//!
//! The threads start with the first job and stop with the member.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use auth::password::{self, Verified};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::error::Error;

/// The maximum number of queued jobs per user.
const MAX_WAITING_PER_USER: usize = 64;
/// The maximum number of queued jobs in total.
const MAX_WAITING: usize = 4096;

type Job = Box<dyn FnOnce() + Send>;

/// Hashes and verifies passwords without blocking the calling thread.
pub struct Passwords {
    cost: u32,
    verified: Arc<Verified>,
    checks: Arc<Checks>,
    queue: Arc<Queue>,
}

/// The logins that wait for each queued or running check.
type Checks = Mutex<HashMap<Attempt, Vec<oneshot::Sender<bool>>>>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Attempt {
    /// The user's hash, which has a salt of its own.
    stored: bytes::Bytes,
    password: Arc<str>,
}

impl Attempt {
    /// Verifies the password for all logins that wait for it.
    fn check(&self, checks: &Checks, verified: &Verified) {
        {
            let mut checks = checks.lock();
            if checks.get(self).is_none_or(|logins| logins.iter().all(oneshot::Sender::is_closed)) {
                checks.remove(self);
                return;
            }
        }

        let Self { stored, password } = self;
        let is_right = verified.contains(stored, password) || password::verify(stored, password);
        if is_right {
            verified.insert(stored, password);
        }

        let logins = checks.lock().remove(self);
        for login in logins.into_iter().flatten() {
            // The caller may stop waiting at any time.
            let _ = login.send(is_right);
        }
    }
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
    closed: bool,
}

impl Passwords {
    /// Creates a hasher with the given bcrypt cost.
    pub fn new(cost: u32) -> Self {
        let mut key = [0; 32];
        draw(&mut key);
        Self { cost, verified: Arc::new(Verified::new(key)), checks: Arc::default(), queue: Arc::default() }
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

    /// Returns whether `password` matches the hash `stored`. The result does not depend on the auth revision.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub async fn check(
        &self,
        user: &str,
        _revision: u64,
        stored: bytes::Bytes,
        password: &str,
    ) -> Result<bool, Error> {
        if self.verified.contains(&stored, password) {
            return Ok(true);
        }

        let verdict = self.join_check(user, Attempt { stored, password: password.into() })?;
        verdict.await.map_err(|_| Error::Stopped)
    }

    /// Returns the verdict of the check of `attempt`, which it queues if there is none yet.
    fn join_check(&self, user: &str, attempt: Attempt) -> Result<oneshot::Receiver<bool>, Error> {
        let mut checks = self.checks.lock();
        if !checks.contains_key(&attempt) {
            let attempt = attempt.clone();
            let checks = self.checks.clone();
            let verified = self.verified.clone();
            self.push(user, Box::new(move || attempt.check(&checks, &verified)))?;
        }

        let (sender, receiver) = oneshot::channel();
        checks.entry(attempt).or_default().push(sender);
        Ok(receiver)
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
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        let job = move || {
            // The caller may stop waiting at any time.
            if !sender.is_closed() {
                let _ = sender.send(work());
            }
        };

        self.push(user, Box::new(job))?;
        receiver.await.map_err(|_| Error::Stopped)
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
        // Release the mutex first, so that it is not handed to a hashing thread that has yet to be scheduled.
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
        env::scheduler::restore_default_slices();

        while let Some(job) = self.next() {
            job();
        }
    }

    fn next(&self) -> Option<Job> {
        let mut state = self.state.lock();
        loop {
            if state.closed {
                return None;
            }
            if let Some(job) = state.take() {
                return Some(job);
            }
            self.wake.wait(&mut state);
        }
    }
}

impl State {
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
    let cores = crate::cores::usable();
    if crate::cores::has_quota() { (cores / 2).max(1) } else { cores }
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
            own.push_back(Box::new(move || done.lock().push(user)));
            state.count += 1;
        }
        while let Some(job) = state.take() {
            job();
        }
        assert_eq!(*done.lock(), ["a", "b", "c", "a", "b", "a"]);
        assert!(state.count == 0 && state.waiting.is_empty());
    }

    /// Blocks all hashing threads until the result is dropped.
    fn block_threads(passwords: &Passwords) -> std::sync::mpsc::Sender<()> {
        let (release, held) = std::sync::mpsc::channel::<()>();
        let held = Arc::new(Mutex::new(held));
        for number in 0..thread_limit() {
            let held = held.clone();
            let hold = move || held.lock().recv().expect_err("nothing is ever sent");
            // Use a different user for each blocking job, so that all of them run before the guesser's jobs.
            passwords.push(&format!("holder {number}"), Box::new(move || _ = hold())).unwrap();
        }
        release
    }

    /// After a restart, all clients of one user logged in at once, and those beyond the queue's limit lost their watches.
    #[tokio::test]
    async fn only_distinct_passwords_count_towards_the_limit() {
        let passwords = Passwords::new(4);
        let stored: bytes::Bytes = passwords.hash("u", "right".to_owned()).await.unwrap().into();
        let release = block_threads(&passwords);
        let log_in = |password: &str| {
            passwords.join_check("u", Attempt { stored: stored.clone(), password: password.into() })
        };

        // The login that queued the check gives up, and the others still get its verdict.
        drop(log_in("right"));
        let logins: Vec<_> =
            ["right", "outdated"].repeat(500).into_iter().map(|password| log_in(password).unwrap()).collect();
        let guesses = (0..100).filter(|number| log_in(&format!("guess {number}")).is_ok()).count();
        assert_eq!(guesses, MAX_WAITING_PER_USER - 2);

        drop(release);
        let verdicts = futures_util::future::try_join_all(logins).await.unwrap();
        assert_eq!(verdicts, [true, false].repeat(500));
    }

    #[tokio::test]
    async fn one_user_cannot_fill_the_queue() {
        let passwords = Passwords::new(4);
        let release = block_threads(&passwords);
        // The blocking jobs belong to other users, so it does not matter whether they are still queued.
        for _ in 0..MAX_WAITING_PER_USER {
            passwords.push("guesser", Box::new(|| {})).unwrap();
        }
        assert_eq!(passwords.push("guesser", Box::new(|| {})), Err(Error::TooManyRequests));
        passwords.push("other", Box::new(|| {})).unwrap();
        drop(release);
        assert!(passwords.hash("other", "pw".to_owned()).await.unwrap().starts_with("$2a$04$"));
    }

    env::linux_only! {
        #[tokio::test]
        async fn hashing_has_the_scheduling_class_and_priority_of_the_process() {
            // SAFETY: the calls have no preconditions.
            let class = || unsafe { (libc::sched_getscheduler(0), libc::getpriority(libc::PRIO_PROCESS, 0)) };
            assert_eq!(Passwords::new(4).run("u", class).await, Ok(class()));
        }
    }

    #[tokio::test]
    async fn a_right_password_is_hashed_once() {
        let passwords = Passwords::new(4);
        let stored: bytes::Bytes = passwords.hash("u", "pw".to_owned()).await.unwrap().into();
        assert!(passwords.check("u", 3, stored.clone(), "pw").await.unwrap());
        assert!(passwords.verified.contains(&stored, "pw"));

        // No thread is free, so only the cache can answer at the next auth revision.
        let release = block_threads(&passwords);
        let cached = futures_util::FutureExt::now_or_never(passwords.check("u", 4, stored.clone(), "pw"));
        assert_eq!(cached, Some(Ok(true)));
        drop(release);

        assert!(!passwords.check("u", 3, stored.clone(), "pw2").await.unwrap());
        assert!(!passwords.verified.contains(&stored, "pw2"));
        assert_eq!(
            passwords.hash("u", "x".repeat(73)).await,
            Err(Error::Other("bcrypt: password length exceeds 72 bytes".to_owned()))
        );
    }
}
