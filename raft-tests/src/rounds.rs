//! Rounds of runs under faults. In each round clients submit through random dispatchers, and try again until they have
//! an answer, some once more after it, as if it had been lost, while one process is killed or stopped at a random
//! moment: in half of the rounds about when they submit, else while their jobs start and run. Afterwards each trigger
//! has exactly one job, that job has ended well, no two of its children ever lived at the same time, and nothing is
//! stuck.
//!
//! The lease of a killed dispatcher or node is released by its supervisor, by its restart, or by whichever of the two
//! comes first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use testkit::{ClusterOptions, Rest, eventually_async};

use crate::strike::{Blow, Victim, strike};
use crate::{JobCluster, RECOVERY, job_of, job_reaches, run_request};

/// How long one try of a client may take before it goes to another dispatcher.
const ONE_TRY: Duration = Duration::from_secs(3);
/// Pause before the next.
const TRY_AGAIN: Duration = Duration::from_millis(200);
/// A client gives up, and the round fails: longer than a stop and an election.
const PATIENCE: Duration = Duration::from_secs(120);
/// Latest moment of a blow after the submissions, in milliseconds.
const BLOW_WITHIN_MS: u64 = 2500;
/// Clients that submit about when the blow falls do it up to so long before and after it, in microseconds: a POST
/// takes a few milliseconds.
const ABOUT_THE_BLOW_US: (u64, u64) = (8_000, 40_000);
/// Longest life of a child, in milliseconds.
const LIFE_MS: u64 = 3000;
/// Most runs of a round.
const MOST_RUNS: u32 = 3;

/// The least leases that are accepted: what a fault costs in time.
pub fn short_leases(options: ClusterOptions) -> ClusterOptions {
    options.set("node.lease", "2s").set("node.keep-alive", "400ms").set("node.lease.margin", "500ms")
}

/// The lease of [`steady_leases`].
pub const STEADY_LEASE: Duration = Duration::from_secs(6);

/// For tests that count attempts. A busy machine can stall a node for longer than [`short_leases`] allow, which moves
/// its jobs without any injected fault.
pub fn steady_leases(options: ClusterOptions) -> ClusterOptions {
    let lease = format!("{}s", STEADY_LEASE.as_secs());
    options.set("node.lease", &lease).set("node.keep-alive", "400ms").set("node.lease.margin", "1s")
}

/// What the rounds did.
#[derive(Debug, Default)]
pub struct Counts {
    /// Rounds that ended well.
    pub rounds: u32,
    /// Runs, each with one job.
    pub runs: usize,
    /// Starts of main(); the surplus over the runs moved.
    pub starts: usize,
    /// Submissions, retries included.
    pub tries: u32,
    /// Those that were answered by an error or not at all.
    pub unanswered: u32,
    /// Leases that the supervisor of a killed process released before they expired.
    pub released: usize,
    /// Blows that hit, by whom and with what.
    pub blows: BTreeMap<(Victim, &'static str), u32>,
}

impl Counts {
    /// Kinds that no blow hit.
    pub fn never_hit(&self) -> Vec<Victim> {
        Victim::ALL.into_iter().filter(|kind| !self.blows.keys().any(|(hit, _)| hit == kind)).collect()
    }
}

/// The cluster and the dice.
pub struct Rounds {
    world: JobCluster,
    random: StdRng,
    victims: Vec<Victim>,
    jar: String,
    jobs: BTreeSet<String>,
    counts: Counts,
    /// The token of the clients, who are submitters.
    token: String,
}

impl Rounds {
    /// Three replicas, two dispatchers, two nodes.
    pub async fn start(seed: u64) -> Self {
        let world = JobCluster::start(3, 2, 2, short_leases);
        Self {
            token: world.cluster.ctl().ok(&["token", "create", "rounds", "--role", "submitter"]),
            jar: world.upload().await,
            world,
            random: StdRng::seed_from_u64(seed),
            victims: Vec::new(),
            jobs: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    /// So many rounds. Panics with what was broken.
    pub async fn run(mut self, rounds: u32) -> Counts {
        for round in 0..rounds {
            self.round(round).await;
            self.counts.rounds += 1;
        }
        self.world.cluster.ctl().ok(&["doctor"]);
        let cluster = &self.world.cluster;
        let logs = cluster.pids.keys().map(|name| cluster.path().join(format!("{name}.log")));
        let logs = logs.map(|log| std::fs::read_to_string(log).unwrap_or_default());
        self.counts.released =
            logs.map(|log| log.matches("released the lease of a dead process").count()).sum();
        self.counts
    }

    async fn round(&mut self, round: u32) {
        let victim = Victim::draw(&mut self.victims, &mut self.random);
        let blow = Blow::draw(&mut self.random);
        let moment = Duration::from_millis(self.random.random_range(0..BLOW_WITHIN_MS));
        let triggers: Vec<String> =
            (0..self.random.random_range(1..=MOST_RUNS)).map(|n| format!("round-{round}-{n}")).collect();
        let began = Instant::now();
        let starts_about_the_blow = self.random.random_bool(0.5);
        // A guard lives as long as its job.
        let least_ms = if victim == Victim::Guard { BLOW_WITHIN_MS } else { 0 };
        let mut clients = Vec::new();
        for trigger in &triggers {
            let starts_after = match starts_about_the_blow {
                true => self.about(moment),
                false => Duration::ZERO,
            };
            clients.push(tokio::spawn(self.client(trigger, starts_after, least_ms)));
        }
        // The moment of the fault, not a wait for something.
        tokio::time::sleep(moment).await;
        let struck =
            tokio::task::block_in_place(|| strike(&self.world.cluster, victim, blow, &mut self.random));
        let what = match &struck {
            Some(struck) => format!("{blow:?} of {:?} ({}) after {moment:?}", struck.victim, struck.name),
            None => format!("no {victim:?} to be struck"),
        };
        println!("round {round}: {} runs, {what}", triggers.len());
        if let Some(struck) = struck {
            let kind = if matches!(blow, Blow::Stop(_)) { "stop" } else { "kill" };
            *self.counts.blows.entry((struck.victim, kind)).or_default() += 1;
            struck.make_good(&mut self.world.cluster).await;
        }
        for client in join_all(clients).await {
            let (tries, unanswered) = client.expect("a client gets an answer");
            self.counts.tries += tries;
            self.counts.unanswered += unanswered;
        }
        for trigger in &triggers {
            self.ends_well(trigger).await;
        }
        self.nothing_else(&what).await;
        println!("round {round}: {:.1} s", began.elapsed().as_secs_f64());
    }

    /// A moment shortly before or after this one.
    fn about(&mut self, moment: Duration) -> Duration {
        let (before, after) = ABOUT_THE_BLOW_US;
        let shift = Duration::from_micros(self.random.random_range(0..before + after));
        (moment + shift).saturating_sub(Duration::from_micros(before))
    }

    /// A client with one run: tries dispatchers at random until one takes it, one time in two asks once more, as if it
    /// had not heard the answer; the number of its tries and of those without an answer.
    fn client(
        &mut self,
        trigger: &str,
        starts_after: Duration,
        least_ms: u64,
    ) -> impl Future<Output = (u32, u32)> + Send + use<> {
        let mut random = StdRng::seed_from_u64(self.random.random());
        let seconds = format!("{:.3}", random.random_range(least_ms..LIFE_MS) as f64 / 1000.0);
        let dir = self.world.scratch.path().display().to_string();
        let request = run_request(&self.jar, trigger, "Locked", &[&dir, &seconds]);
        let cluster = &self.world.cluster;
        let dispatchers: Vec<Rest> = (0..cluster.dispatchers.len())
            .map(|index| cluster.rest_with_token(index, Some(&self.token)))
            .collect();
        let trigger = trigger.to_owned();
        async move {
            // A part of the dice, not a wait for something.
            tokio::time::sleep(starts_after).await;
            let deadline = Instant::now() + PATIENCE;
            let wanted = random.random_range(1..=2);
            let (mut tries, mut answered) = (0, 0);
            loop {
                tries += 1;
                let rest = &dispatchers[random.random_range(0..dispatchers.len())];
                let last = match tokio::time::timeout(ONE_TRY, rest.post("/run-async", &request)).await {
                    Ok(Ok((200, body))) => {
                        assert_eq!(body["request-id"], trigger.as_str());
                        answered += 1;
                        if answered == wanted {
                            return (tries, tries - answered);
                        }
                        continue;
                    }
                    // Unknown or not now: the same request again is safe.
                    Ok(Ok((status, body))) if status >= 500 || status == 429 => format!("{status} {body}"),
                    Ok(Ok((status, body))) => panic!("{trigger} is refused: {status} {body}"),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => format!("no answer within {ONE_TRY:?}"),
                };
                assert!(Instant::now() < deadline, "{trigger} is not taken within {PATIENCE:?}: {last}");
                tokio::time::sleep(TRY_AGAIN).await;
            }
        }
    }

    /// Every dispatcher tells the same one job, and it ended well.
    async fn ends_well(&mut self, trigger: &str) {
        let job = job_of(&self.world.cluster.rest(0), trigger).await;
        assert_eq!(
            job_of(&self.world.cluster.rest(1), trigger).await,
            job,
            "{trigger}: two dispatchers, two jobs"
        );
        job_reaches(&self.world.cluster.rest(1), &job, "FINISHED").await;
        assert!(self.jobs.insert(job.clone()), "{trigger}: job {job} has another trigger too");
    }

    /// No other job, no attempt twice, no two children at once, nobody who owns what has ended.
    async fn nothing_else(&mut self, what: &str) {
        let rest = self.world.cluster.rest(0);
        let known: BTreeSet<String> = listed(&rest).await.into_iter().collect();
        assert_eq!(known, self.jobs, "after {what}: the jobs of all triggers, and no other");
        let overlaps =
            std::fs::read_to_string(self.world.scratch.path().join("overlaps")).unwrap_or_default();
        assert!(overlaps.is_empty(), "after {what}: started while another child lived: {overlaps}");
        let starts = self.world.starts();
        let distinct: BTreeSet<&String> = starts.iter().collect();
        assert_eq!(distinct.len(), starts.len(), "after {what}: an attempt started twice: {starts:?}");
        (self.counts.runs, self.counts.starts) = (self.jobs.len(), starts.len());
    }
}

async fn listed(rest: &Rest) -> Vec<String> {
    eventually_async(RECOVERY, "the jobs are listed", || async {
        match rest.get("/jobs").await.map_err(|error| error.to_string())? {
            (200, body) => Ok(ids(&body)),
            (status, body) => Err(format!("{status} {body}")),
        }
    })
    .await
}

fn ids(body: &Value) -> Vec<String> {
    let jobs = body["jobs"].as_array().into_iter().flatten();
    jobs.filter_map(|job| job["id"].as_str()).map(str::to_owned).collect()
}
