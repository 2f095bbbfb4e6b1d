//! Holds the results of the node's tests of Java and Flink, and the JobMasters' requests for new ones.

use std::collections::BTreeMap;

use records::record::{Fault, Job, Node, Runtime};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::NodeConfig;
use crate::engine::flink::Flink;
use crate::engine::flink::installations::Installations;
use crate::engine::process::find_program;
use crate::engine::self_test::{Failure, Subject, Verdict};

/// The tests of one node. `node::self_tests` runs them.
pub(crate) struct SelfTests {
    pub tests: Vec<SelfTest>,
    default_line: Option<String>,
    pub findings: watch::Sender<Findings>,
}

/// The test of one subject.
pub(crate) struct SelfTest {
    pub subject: Subject,
    /// A test is due unless one has begun at or after this time. So any number of failures share one test.
    pub wanted_since: watch::Sender<Instant>,
    /// When the latest test began, and its result.
    pub latest: watch::Sender<Option<(Instant, Verdict)>>,
}

/// What the node's record is to say.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// The path of Java, if it is installed.
    pub java: Option<String>,
    /// `None` for a fault that is absent.
    pub faults: BTreeMap<Fault, Option<String>>,
}

impl Findings {
    /// The other faults stay, because a dispatcher shares its registration with the node that it embeds.
    pub(crate) fn apply_to(&self, node: &mut Node) {
        node.java.clone_from(&self.java);
        for (fault, text) in &self.faults {
            node.set_fault(fault, text.as_deref());
        }
    }
}

impl SelfTests {
    /// A Java that is not installed is known at once. Everything else counts as working until its first test.
    pub(crate) fn new(
        config: &NodeConfig,
        flink: Option<&Flink>,
        installations: Option<&Installations>,
    ) -> Self {
        let client =
            flink.and_then(|flink| flink.program.clone()).map(|program| Subject::FlinkClient { program });
        let homes = installations.into_iter().flat_map(|it| it.homes.clone());
        let subjects = [Subject::Java]
            .into_iter()
            .chain(client)
            .chain(homes.map(|(line, home)| Subject::Flink { line, home }));
        let test = |subject| SelfTest {
            subject,
            wanted_since: watch::Sender::new(Instant::now()),
            latest: watch::Sender::new(None),
        };
        let java = find_program(&config.java);
        let findings = Findings {
            faults: [(
                Fault::JAVA,
                java.as_ref()
                    .err()
                    .filter(|_| config.self_test)
                    .map(|cause| Subject::Java.failure(cause).text),
            )]
            .into(),
            java: java.ok().map(|path| path.display().to_string()),
        };
        Self {
            tests: if config.self_test { subjects.map(test).collect() } else { Vec::new() },
            default_line: installations.map(|it| it.default.clone()),
            findings: watch::Sender::new(findings),
        }
    }

    /// Returns the test of what a job starts with.
    pub(crate) fn of(&self, job: &Job) -> Option<&SelfTest> {
        let runtime = match job.runtime()? {
            Runtime::DefaultFlink => Runtime::Flink(self.default_line.clone()?),
            runtime => runtime,
        };
        self.tests.iter().find(|test| test.subject.runtime() == runtime)
    }
}

impl SelfTest {
    /// Requests a test, unless one has begun since this time.
    pub(crate) fn request(&self, since: Instant) {
        self.wanted_since.send_modify(|wanted| *wanted = since.max(*wanted));
    }

    /// Waits for a test that begins now or later, and returns its failure.
    pub(crate) async fn failure_now(&self) -> Option<Failure> {
        let now = Instant::now();
        self.request(now);
        let mut latest = self.latest.subscribe();
        let latest = latest.wait_for(|latest| latest.as_ref().is_some_and(|(began, _)| *began >= now)).await;
        match latest.ok()?.clone()?.1 {
            Verdict::Failed(failure) => Some(failure),
            Verdict::Passed | Verdict::Unknown(_) => None,
        }
    }
}
