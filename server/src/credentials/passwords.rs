//! Passwords: hashed on threads of their own, which give way to everything else.
//!
//! Hashing is slow on purpose. So a correct password is not hashed again until it changes, clients that try the same one
//! at the same time share the result, and who keeps guessing has to wait.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::{OnceCell, oneshot};
use tokio::time::Instant;

use super::queue::Queue;

/// The bytes of a password that bcrypt reads. A longer new password is refused.
const PASSWORD_BYTES_MAX: usize = 72;

/// Wrong passwords for one user from one address, before the next one has to wait. Each takes a processor for about
/// 50 ms, and requests wait longer meanwhile.
const WRONG_MAX: usize = 5;

/// The time after which one of them is forgotten.
const FORGIVEN_AFTER: Duration = Duration::from_secs(5);

/// Users and addresses for which they are counted. Beyond that, all counts begin anew: each of them has cost a hash, so
/// filling the table takes longer than waiting for the next guess.
const GUESSERS_MAX: usize = 10_000;

/// Why a password was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// It is wrong, or there is no such user.
    Wrong,
    /// There were too many wrong ones, or too many wait to be checked.
    TooMany,
    /// It is longer than bcrypt accepts.
    TooLong,
}

/// The part of a login's password that counts. Older releases of etcd stored the hash of the first 72 bytes of a longer
/// password, and later ones still let that user log in.
pub(crate) struct Password(Box<[u8]>);

impl From<String> for Password {
    fn from(password: String) -> Self {
        Self(password.bytes().take(PASSWORD_BYTES_MAX).collect())
    }
}

/// Stands for secrets and for names of any length.
type Tag = [u8; 32];

/// A user, and where the client is.
type Guesser = (Tag, Option<IpAddr>);

/// Hashes and checks passwords.
pub(super) struct Passwords {
    cost: u32,
    queue: OnceLock<Arc<Queue>>,
    shared: Arc<Shared>,
    under_way: Mutex<HashMap<CheckKey, Arc<Check>>>,
}

/// A guess and its address. An address never waits for the turn of another one, which may be far back.
type CheckKey = (Tag, Option<IpAddr>);

/// The result of a check that several logins wait for.
type Check = OnceCell<Result<(), Refused>>;

struct Shared {
    /// Passwords are remembered only as tags made with this key.
    key: hmac::Key,
    /// The password that was last correct for a user, together with its hash.
    correct: Mutex<HashMap<String, Tag>>,
    /// The hash that is checked if there is no such user, so that this takes as long.
    nobody: OnceLock<String>,
    guesses: Mutex<HashMap<Guesser, Guesses>>,
}

/// Passwords that were wrong or are being checked, until they are forgotten one by one.
struct Guesses {
    /// The oldest one comes first.
    tried: VecDeque<Guess>,
    /// When the oldest one began to count.
    since: Instant,
}

struct Guess {
    password: Tag,
    is_wrong: bool,
}

/// A password that is to be checked.
struct Attempt {
    user: String,
    /// `None` if there is no such user.
    hash: Option<String>,
    password: Password,
    guesser: Guesser,
    /// Stands for the user, the hash and the password together.
    guess: Tag,
}

impl Passwords {
    /// `secret` is a random number that nobody else knows.
    pub(super) fn new(cost: u32, secret: [u8; 32]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let (correct, guesses) = (Mutex::default(), Mutex::default());
        let shared = Arc::new(Shared { key, correct, nobody: OnceLock::new(), guesses });
        Self { cost, queue: OnceLock::new(), shared, under_way: Mutex::default() }
    }

    /// The hash of a new password.
    pub(super) async fn hash(&self, password: String) -> Result<String, Refused> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Refused::TooLong);
        }
        let cost = self.cost;
        let hashed = self.run(None, move || bcrypt::hash(password, cost)).await?;
        hashed.map_err(|_impossible| Refused::TooLong)
    }

    /// Refuses a password that would have to wait to be checked.
    pub(super) fn admit(
        &self,
        user: &str,
        hash: Option<&str>,
        password: &Password,
        from: Option<IpAddr>,
    ) -> Result<(), Refused> {
        if hash.is_some_and(|hash| self.shared.knows(user, hash, password)) {
            return Ok(());
        }
        let guesser = (self.shared.tag(&[user.as_bytes()]), from);
        if self.shared.guesses.lock().get_mut(&guesser).is_some_and(Guesses::are_used_up) {
            return Err(Refused::TooMany);
        }
        Ok(())
    }

    /// Checks a password against the user's hash; `None` if there is no such user.
    pub(super) async fn check(
        &self,
        user: &str,
        hash: Option<&str>,
        password: Password,
        from: Option<IpAddr>,
    ) -> Result<(), Refused> {
        let guess =
            self.shared.tag(&[user.as_bytes(), hash.unwrap_or_default().as_bytes(), &password.0]);
        let guesser = (self.shared.tag(&[user.as_bytes()]), from);
        let (user, hash) = (user.to_owned(), hash.map(str::to_owned));
        let attempt = Attempt { user, hash, password, guesser, guess };
        if let Some(known) = self.shared.remembered(&attempt) {
            return known;
        }
        let (shared, cost) = (Arc::clone(&self.shared), self.cost);
        let check = Arc::clone(self.under_way.lock().entry((guess, from)).or_default());
        let verify = async { self.run(from, move || shared.verify(attempt, cost)).await? };
        let checked = *check.get_or_init(|| verify).await;
        let mut under_way = self.under_way.lock();
        under_way.remove(&(guess, from));
        if under_way.len() > GUESSERS_MAX {
            // Their clients have left before the end.
            under_way.retain(|_, check| Arc::strong_count(check) > 1);
        }
        checked
    }

    /// Runs the work on one of the threads, which start when they are first needed.
    async fn run<T: Send + 'static>(
        &self,
        from: Option<IpAddr>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refused> {
        let (done, result) = oneshot::channel();
        let work = Box::new(move || {
            // Nobody waits any more if the client has left.
            if !done.is_closed() {
                let _sent = done.send(work());
            }
        });
        self.queue.get_or_init(Queue::start).push(from, work);
        result.await.map_err(|_dropped| Refused::TooMany)
    }
}

impl Guesses {
    fn are_used_up(&mut self) -> bool {
        while !self.tried.is_empty() && self.since.elapsed() >= FORGIVEN_AFTER {
            self.tried.pop_front();
            self.since += FORGIVEN_AFTER;
        }
        if self.tried.is_empty() {
            self.since = Instant::now();
        }
        self.tried.len() >= WRONG_MAX
    }

    fn know_as_wrong(&self, password: &Tag) -> bool {
        self.tried.iter().any(|guess| guess.is_wrong && guess.password == *password)
    }

    fn set_wrong(&mut self, password: &Tag) {
        for guess in self.tried.iter_mut().filter(|guess| guess.password == *password) {
            guess.is_wrong = true;
        }
    }
}

impl Shared {
    /// Whether this password was correct before, for the same hash.
    fn knows(&self, user: &str, hash: &str, password: &Password) -> bool {
        let tag = self.tag(&[hash.as_bytes(), &password.0]);
        self.correct.lock().get(user).is_some_and(|known| *known == tag)
    }

    /// The result of an earlier check of the same password.
    fn remembered(&self, attempt: &Attempt) -> Option<Result<(), Refused>> {
        let Attempt { user, hash, password, guesser, guess } = attempt;
        if hash.as_ref().is_some_and(|hash| self.knows(user, hash, password)) {
            return Some(Ok(()));
        }
        // A program that goes on with an old password uses up no guesses of others at its address.
        let is_wrong = self.guesses.lock().get(guesser)?.know_as_wrong(guess);
        is_wrong.then_some(Err(Refused::Wrong))
    }

    /// Checks a password whose turn has come. Only these count as guesses, so logins that the queue drops take no room.
    fn verify(&self, attempt: Attempt, cost: u32) -> Result<(), Refused> {
        if let Some(known) = self.remembered(&attempt) {
            return known;
        }
        let Attempt { user, hash, password, guesser, guess } = attempt;
        self.begin(guesser, guess)?;
        let nobody = || self.nobody.get_or_init(|| bcrypt::hash("", cost).unwrap_or_default());
        let fits = bcrypt::verify(&password.0, hash.as_ref().unwrap_or_else(nobody));
        let Some(hash) = hash.filter(|_| fits.unwrap_or(false)) else {
            if let Some(guesses) = self.guesses.lock().get_mut(&guesser) {
                guesses.set_wrong(&guess);
            }
            return Err(Refused::Wrong);
        };
        self.correct.lock().insert(user, self.tag(&[hash.as_bytes(), &password.0]));
        self.guesses.lock().remove(&guesser);
        Ok(())
    }

    /// Counts a guess before it is checked, or several could be made at the same time.
    fn begin(&self, guesser: Guesser, password: Tag) -> Result<(), Refused> {
        let mut all = self.guesses.lock();
        if all.len() >= GUESSERS_MAX && !all.contains_key(&guesser) {
            all.clear();
        }
        let new = || Guesses { tried: VecDeque::new(), since: Instant::now() };
        let guesses = all.entry(guesser).or_insert_with(new);
        if guesses.are_used_up() {
            return Err(Refused::TooMany);
        }
        guesses.tried.push_back(Guess { password, is_wrong: false });
        Ok(())
    }

    /// Nobody without the key can make a tag or learn anything from one, so tags may be compared as they are.
    fn tag(&self, parts: &[&[u8]]) -> Tag {
        let mut context = hmac::Context::with_key(&self.key);
        for part in parts {
            context.update(&part.len().to_be_bytes());
            context.update(part);
        }
        let mut tag = Tag::default();
        tag.copy_from_slice(context.sign().as_ref());
        tag
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lowest cost, so that the test is quick.
    const COST: u32 = 4;

    fn given(password: &str) -> Password {
        password.to_owned().into()
    }

    #[tokio::test]
    async fn the_first_72_bytes_of_a_password_count() {
        let passwords = Passwords::new(COST, [7; 32]);
        // The 72nd byte is the first half of a letter.
        let long = format!("{}ü and more", "x".repeat(71));
        let hash = bcrypt::hash(&long.as_bytes()[..PASSWORD_BYTES_MAX], COST).unwrap();
        let check = |password: &str| passwords.check("a", Some(&hash), given(password), None);
        assert_eq!(check(&long[..71]).await, Err(Refused::Wrong));
        assert_eq!(check(&long).await, Ok(()));
    }

    #[tokio::test]
    async fn a_full_table_of_guesses_keeps_no_user_out() {
        let passwords = Passwords::new(COST, [7; 32]);
        let hash = passwords.hash("right".to_owned()).await.unwrap();
        for name in 0..GUESSERS_MAX {
            let name = passwords.shared.tag(&[&name.to_be_bytes()]);
            passwords.shared.begin((name, None), name).unwrap();
        }
        let elsewhere = Some(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(passwords.check("a", Some(&hash), given("right"), elsewhere).await, Ok(()));
        assert!(passwords.shared.guesses.lock().len() < GUESSERS_MAX);
    }

    #[tokio::test]
    async fn guessing_takes_time_and_the_right_password_does_not() {
        let passwords = Passwords::new(COST, [7; 32]);
        let hash = passwords.hash("right".to_owned()).await.unwrap();
        let hash = Some(hash.as_str());
        let check = |password: &str| passwords.check("a", hash, given(password), None);
        assert_eq!(check("right").await, Ok(()));
        for guess in 0..WRONG_MAX {
            for _again in 0..2 {
                assert_eq!(check(&guess.to_string()).await, Err(Refused::Wrong), "{guess}");
            }
        }
        assert_eq!(check("one more").await, Err(Refused::TooMany));
        assert_eq!(check("right").await, Ok(()), "it is remembered");
        let elsewhere = Some(IpAddr::from([10, 0, 0, 1]));
        let guess = passwords.check("a", hash, given("x"), elsewhere).await;
        assert_eq!(guess, Err(Refused::Wrong), "another address has its own count");
        assert_eq!(passwords.check("b", None, given("x"), None).await, Err(Refused::Wrong));
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        assert_eq!(passwords.hash(long).await, Err(Refused::TooLong));
    }

    /// After a restart, all clients of a user log in at the same time.
    #[tokio::test]
    async fn clients_with_the_same_password_wait_for_one_check() {
        let passwords = Passwords::new(COST, [7; 32]);
        let hash = passwords.hash("right".to_owned()).await.unwrap();
        let checks = (0..1000).map(|_| passwords.check("a", Some(&hash), given("right"), None));
        let checked = futures_util::future::join_all(checks).await;
        assert!(checked.iter().all(Result::is_ok));
        assert!(passwords.under_way.lock().is_empty());
    }
}
