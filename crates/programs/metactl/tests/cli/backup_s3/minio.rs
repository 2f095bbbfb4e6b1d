//! Runs a MinIO server on loopback, and a proxy that stalls uploads to it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
    sync::mpsc,
    thread,
};

use futures_util::TryStreamExt as _;
use object_store::{
    Certificate, ClientOptions, ObjectStore as _, ObjectStoreExt as _,
    aws::{AmazonS3, AmazonS3Builder},
};
use testkit::{eventually, pki::TestPki};

use crate::{test_cluster::TIMEOUT, user::closed_port};

pub(crate) const BUCKET: &str = "backups";
/// `metactl` is not told this region, so it has to find it, and MinIO verifies the signatures that it makes for it.
const REGION: &str = "eu-west-1";
const USER: &str = "operator";
const PASSWORD: &str = "not-a-real-secret";

pub(crate) struct Minio {
    process: Child,
    pub address: String,
    /// The variables with which `metactl` reaches this server.
    pub variables: Vec<(&'static str, String)>,
    client: AmazonS3,
    settings: AmazonS3Builder,
    runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl Minio {
    /// Starts a server with one empty bucket. With a `pki`, it serves TLS.
    pub(crate) fn start(pki: Option<&TestPki>) -> Self {
        let (dir, address) = (tempfile::tempdir().unwrap(), closed_port());
        fs::create_dir_all(dir.path().join("data").join(BUCKET)).unwrap();
        let url = format!("{}://{address}", if pki.is_some() { "https" } else { "http" });
        let mut variables = vec![
            ("AWS_ENDPOINT_URL", url.clone()),
            ("AWS_ACCESS_KEY_ID", USER.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", PASSWORD.to_owned()),
            ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
        ];
        let mut options = ClientOptions::new().with_allow_http(true);
        if let Some(pki) = pki {
            let mut request = TestPki::request("minio", None);
            request.hosts.extend(address.split(':').next().map(str::to_owned));
            let issued = pki.issue_request(&request);
            fs::copy(issued.cert, dir.path().join("public.crt")).unwrap();
            fs::copy(issued.key, dir.path().join("private.key")).unwrap();
            variables.push(("AWS_CA_BUNDLE", pki.ca_file().display().to_string()));
            options = options
                .with_root_certificate(Certificate::from_pem(&fs::read(pki.ca_file()).unwrap()).unwrap());
        }
        let log = File::create(dir.path().join("log")).unwrap();
        let mut command = Command::new("minio");
        command
            .args(["server", "--quiet", "--certs-dir", ".", "--address", &address, "data"])
            .current_dir(&dir);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).env("HOME", dir.path());
        command.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_SITE_REGION", REGION)]);
        let process = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let client =
            AmazonS3Builder::new().with_client_options(options).with_endpoint(url).with_bucket_name(BUCKET);
        let settings = client.with_region(REGION).with_access_key_id(USER).with_secret_access_key(PASSWORD);
        let client = settings.clone().build().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let log = dir.path().join("log");
        let minio = Self { process, address, variables, client, settings, runtime, _dir: dir };
        eventually(4 * TIMEOUT, "MinIO serves", || {
            let listed = minio.runtime.block_on(minio.client.list_with_delimiter(None));
            listed.map(drop).map_err(|error| format!("{error}\n{}", fs::read_to_string(&log).unwrap()))
        });
        minio
    }

    /// Returns the keys below a prefix, each with its modification time and ETag.
    pub(crate) fn list(&self, prefix: &str) -> BTreeMap<String, String> {
        let listed = self.client.list(Some(&prefix.into()));
        let stamps = listed.map_ok(|object| {
            (object.location.to_string(), format!("{} {:?}", object.last_modified, object.e_tag))
        });
        self.runtime.block_on(stamps.try_collect()).unwrap()
    }

    pub(crate) fn get(&self, key: &str) -> Vec<u8> {
        self.runtime.block_on(async { self.client.get(&key.into()).await?.bytes().await }).unwrap().to_vec()
    }

    pub(crate) fn put(&self, key: &str, content: &[u8]) {
        self.runtime.block_on(self.client.put(&key.into(), content.to_vec().into())).unwrap();
    }

    /// Writes an object that is listed like any other, but is encrypted with a key that no reader has. Needs TLS.
    pub(crate) fn put_with_lost_key(&self, key: &str, content: &[u8]) {
        let zero_key_base64 = "A".repeat(43) + "=";
        let client = self.settings.clone().with_ssec_encryption(zero_key_base64).build().unwrap();
        self.runtime.block_on(client.put(&key.into(), content.to_vec().into())).unwrap();
    }

    pub(crate) fn delete(&self, key: &str) {
        self.runtime.block_on(self.client.delete(&key.into())).unwrap();
    }

    /// Starts a proxy that stops forwarding a connection after `limit` bytes from the client. Returns its URL, and a
    /// channel that receives each stalled connection, still open.
    pub(crate) fn stalling_proxy(&self, limit: u64) -> (String, mpsc::Receiver<TcpStream>) {
        let listener = TcpListener::bind(testkit::own_port()).unwrap();
        let address = self.address.clone();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (stalled, receiver) = mpsc::channel();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (mut server, stalled) = (TcpStream::connect(&address).unwrap(), stalled.clone());
                let (mut responses, mut to_client) =
                    (server.try_clone().unwrap(), client.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut responses, &mut to_client));
                thread::spawn(move || {
                    if io::copy(&mut (&client).take(limit), &mut server).is_ok_and(|count| count == limit) {
                        let _ = stalled.send(client);
                    }
                });
            }
        });
        (url, receiver)
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
