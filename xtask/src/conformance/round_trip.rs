//! Moves a real etcd's data to Metastore and back through snapshots, and compares the contents after each move
//! (`raft-tests/src/bin/round_trip`). Prints the time and the peak memory of each step.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};

use super::{Outcome, output_dir};
use crate::{
    servers::{Servers, free_addresses},
    shipped, tools,
};

/// The cases: each is a data set that `round_trip load` writes into etcd. Only the size of the last depends on `--mib`.
const CASES: [&str; 6] = ["empty", "large-values", "many-levels", "many-users", "restored", "mixed"];
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// `mib` is the size of the live values in the last case.
pub(crate) fn run(mib: u64) -> anyhow::Result<Outcome> {
    let etcd = match tools::etcd(tools::ETCD) {
        Ok(dir) => dir,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let metastore = shipped::prebuilt_or_debug()?;
    super::build_tool("round_trip")?;
    for case in CASES {
        let dir = output_dir().join("round-trip").join(case);
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        println!("{case}");
        let [client, peer] = <[String; 2]>::try_from(free_addresses(2)?).expect("two addresses");
        let trip = RoundTrip { etcd_bin: &etcd, metastore_bin: &metastore, dir, client, peer, mib };
        trip.run(case).with_context(|| format!("case {case}, whose files are in {}", trip.dir.display()))?;
        fs::remove_dir_all(&trip.dir)?;
    }
    Ok(Outcome::Passed)
}

/// One case. Its servers run one after another on the same addresses.
struct RoundTrip<'a> {
    etcd_bin: &'a Path,
    metastore_bin: &'a Path,
    dir: PathBuf,
    client: String, // The address for clients.
    peer: String,   // The address for Raft peers.
    mib: u64,
}

impl RoundTrip<'_> {
    fn run(&self, case: &str) -> anyhow::Result<()> {
        // Fill etcd. `describe` prints checksums of all data. "first", "ours", "bumped" and "back" are data directories.
        let server = self.start(self.etcd("etcd", "--unsafe-no-fsync"), "first")?;
        self.step("load etcd", self.test_client("load").args([case, &self.mib.to_string()]))?;
        let mut expected = tools::output(&mut self.test_client("describe"))?;
        self.save(&server, "etcd.db")?;
        drop(server);

        let mut server = self.restore_into_metastore("etcd.db --bump-revision 0", "ours")?;
        self.compare(&expected, "Metastore")?;
        if case == "restored" {
            // This case also restores a snapshot in Metastore's own format, which bumps the revision. The move back then starts
            // from a state that writes cannot produce: no key version has the current revision.
            let save = format!("--endpoints {} snapshot save native.snap", self.client);
            self.step("metactl snapshot save", &mut self.metastore("metactl", &save))?;
            drop(server);
            server = self.restore_into_metastore("native.snap", "bumped")?;
            expected = tools::output(&mut self.test_client("describe"))?;
        }
        self.save(&server, "ours.db")?;
        drop(server);
        self.check_snapshot("ours.db", &expected)?;

        let restore = format!("snapshot restore ours.db --data-dir back {}", self.member_flags());
        self.step("etcdutl snapshot restore", &mut self.etcd("etcdutl", &restore))?;
        let server = self.start(self.etcd("etcd", "--unsafe-no-fsync"), "back")?;
        self.compare(&expected, "the restored etcd")?;
        // etcd must also be able to change the bbolt trees that Metastore wrote.
        self.step("clear etcd", &mut self.test_client("clear"))?;
        let cleared = tools::output(&mut self.test_client("describe"))?;
        self.save(&server, "cleared.db")?;
        self.check_snapshot("cleared.db", &cleared)?;
        expected.lines().for_each(|line| println!("  equal {line}"));
        Ok(())
    }

    fn restore_into_metastore(&self, arguments: &str, data_dir: &str) -> anyhow::Result<Servers> {
        let Self { client, peer, .. } = self;
        let restore = format!(
            "restore {arguments} --set data-dir={data_dir} --set node.name=a --set cluster.name=etcd-cluster \
             --set listen.client={client} --set listen.peer={peer} --set cluster.initial=a={peer} \
             --set quota={}",
            self.quota()
        );
        self.step("metastored restore", &mut self.metastore("metastored", &restore))?;
        self.start(self.metastore("metastored", "etcd"), data_dir) // This subcommand takes etcd's flags.
    }

    fn start(&self, mut command: Command, data_dir: &str) -> anyhow::Result<Servers> {
        let Self { client, peer, .. } = self;
        let flags = format!(
            "--data-dir {data_dir} {} --listen-peer-urls http://{peer} --listen-client-urls http://{client} \
             --advertise-client-urls http://{client} --quota-backend-bytes {} --bcrypt-cost 4",
            self.member_flags(),
            self.quota()
        );
        command.args(flags.split_whitespace());
        let name = Path::new(command.get_program()).file_name().unwrap_or_default().display().to_string();
        let started_at = Instant::now();
        let server = Servers::start_at(command, client, &self.dir.join(format!("{data_dir}-log")))?;
        report(&format!("start {name}"), started_at, memory_mib(&server.pids()[0], "VmHWM"));
        Ok(server)
    }

    /// Saves a snapshot with etcdctl, and prints how far the server's memory rose meanwhile.
    fn save(&self, server: &Servers, file: &str) -> anyhow::Result<()> {
        let pid = &server.pids()[0];
        // Writing 5 to `clear_refs` resets the peak memory (`VmHWM`) to the current value.
        fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        let before = memory_mib(pid, "VmRSS");
        let mut save = self.etcd("etcdctl", &format!("--endpoints {} snapshot save {file}", self.client));
        self.step("etcdctl snapshot save", save.args(["--user", "root:round trip"]))?; // USER:PASSWORD
        let (size, peak) = (fs::metadata(self.dir.join(file))?.len(), memory_mib(pid, "VmHWM"));
        println!(
            "    {file} has {} KiB; the server had {before} MiB, and {peak} MiB at the peak",
            size >> 10
        );
        Ok(())
    }

    /// Runs bbolt's consistency check, and compares etcdutl's summary with the description of the store.
    fn check_snapshot(&self, file: &str, description: &str) -> anyhow::Result<()> {
        let mut status = self.etcd("etcdutl", &format!("snapshot status {file} -w json"));
        let status: serde_json::Value =
            serde_json::from_str(&self.step("etcdutl snapshot status", &mut status)?)?;
        // etcdutl reports revision 0 for a file without key versions, but an empty store is at revision 1.
        let revision = status["revision"].as_i64().unwrap_or(0).max(1);
        // The description has the lines `revisions: OLDEST to NEWEST` and `keys at revision NEWEST: COUNT (...`.
        let keys = format!("keys at revision {revision}: {} (", status["totalKey"]);
        let is_newest = description.contains(&format!(" to {revision}\n"));
        ensure!(
            is_newest && description.contains(&keys),
            "{file} has {status}, but the store has\n{description}"
        );
        Ok(())
    }

    fn compare(&self, expected: &str, store: &str) -> anyhow::Result<()> {
        let found = self.step("read everything", &mut self.test_client("describe"))?;
        ensure!(found == expected, "{store} has\n{found}instead of\n{expected}");
        Ok(())
    }

    /// Runs a command, prints its time and peak memory, and returns its output.
    fn step(&self, name: &str, command: &mut Command) -> anyhow::Result<String> {
        let (stdout, stderr) = (self.dir.join("stdout"), self.dir.join("stderr"));
        command.stdout(File::create(&stdout)?).stderr(File::create(&stderr)?);
        let (started_at, mut peak) = (Instant::now(), 0);
        let mut child = command.spawn().with_context(|| format!("starting {command:?}"))?;
        let status = loop {
            peak = peak.max(memory_mib(&child.id().to_string(), "VmHWM"));
            match child.try_wait()? {
                Some(status) => break status,
                None => std::thread::sleep(MEMORY_POLL_INTERVAL),
            }
        };
        ensure!(status.success(), "{command:?} ended with {status}: {}", fs::read_to_string(stderr)?.trim());
        report(name, started_at, peak);
        Ok(fs::read_to_string(stdout)?)
    }

    fn member_flags(&self) -> String {
        format!("--name a --initial-cluster a=http://{0} --initial-advertise-peer-urls http://{0}", self.peer)
    }

    /// In bytes, with spare capacity for etcd's partly filled pages.
    fn quota(&self) -> u64 {
        (2048 + 3 * self.mib) << 20
    }

    fn test_client(&self, verb: &str) -> Command {
        super::debug_binary("round_trip", &[verb, &self.client])
    }

    fn etcd(&self, name: &str, args: &str) -> Command {
        self.command(&self.etcd_bin.join(name), args)
    }

    fn metastore(&self, name: &str, args: &str) -> Command {
        self.command(&self.metastore_bin.join(name), args)
    }

    fn command(&self, program: &Path, args: &str) -> Command {
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(&self.dir);
        command
    }
}

fn report(step: &str, started_at: Instant, peak_mib: u64) {
    println!("  {step:<26} {:>7.2} s {peak_mib:>6} MiB", started_at.elapsed().as_secs_f64());
}

/// Reads a field of a process's status, such as `VmHWM`. It is 0 once the process has exited.
fn memory_mib(pid: &str, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with(field));
    line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).unwrap_or(0) >> 10
}
