//! Hashes and verifies passwords. bcrypt is slow by design, so it runs on blocking threads with limited concurrency.

use std::sync::Arc;

use meta_raft::{Workers, blocking};
use meta_types::seams::Rng;
use tokio::sync::Semaphore;
use tonic::Status;

/// What bcrypt takes: the cost as a power of two.
pub(crate) const COSTS: std::ops::RangeInclusive<u32> = 4..=31;
/// Bytes of a password; bcrypt would leave out the rest.
const LONGEST: usize = 72;
/// Hashes that are made at once: those who try passwords must not take all processors.
const AT_ONCE: usize = 2;

/// Makes and checks hashes.
pub(crate) struct Passwords {
    cost: u32,
    permits: Arc<Semaphore>,
    rng: Arc<dyn Rng>,
    workers: Arc<dyn Workers>,
}

impl Passwords {
    pub(crate) fn new(cost: u32, rng: Arc<dyn Rng>, workers: Arc<dyn Workers>) -> Self {
        Self { cost, permits: Arc::new(Semaphore::new(AT_ONCE)), rng, workers }
    }

    /// Random bytes, for salts and keys.
    pub(crate) fn random<const N: usize>(&self) -> [u8; N] {
        std::array::from_fn(|_| self.rng.next_u64() as u8)
    }

    /// What is kept of a password.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Status> {
        if password.len() > LONGEST {
            return Err(Status::invalid_argument(format!(
                "metastore: a password has at most {LONGEST} bytes, and this one {}",
                password.len()
            )));
        }
        let (cost, salt) = (self.cost, self.random());
        let hashed = self.run(move || bcrypt::hash_with_salt(password, cost, salt)).await?;
        Ok(hashed.map_err(unhashed)?.format_for_version(bcrypt::Version::TwoB))
    }

    /// True if it is the password that was hashed.
    pub(crate) async fn verify(&self, password: String, hash: String) -> Result<bool, Status> {
        self.run(move || bcrypt::verify(password, &hash)).await?.map_err(unhashed)
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        // The semaphore lives as long as `self`. Work goes on when its caller has left, and keeps its place.
        let permit = self.permits.clone().acquire_owned().await;
        let work = move || {
            let _permit = permit;
            work()
        };
        blocking(&*self.workers, work).await.map_err(|_| Status::internal("the password was not looked at"))
    }
}

fn unhashed(error: bcrypt::BcryptError) -> Status {
    Status::internal(format!("metastore: the password cannot be hashed: {error}"))
}
