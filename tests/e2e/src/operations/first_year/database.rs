//! PostgreSQL under HA, and a client that commits rows all the time.

use super::hosts::{Host, address};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

const ADDRESS: u8 = 100;
const PORT: u16 = 5432;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time the client gives a row up, and connects again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);
/// PostgreSQL waits for its clients when it gets SIGTERM, so the client reconnects as a connection pool does.
const ROWS_PER_CONNECTION: usize = 20;
const PAYLOAD: &str = "repeat(md5(id::text), 32)";

/// Creates the database as the guide describes.
pub fn create(host: &Host) -> Result<()> {
    let (vip, network) = (address(ADDRESS), address(0));
    host.run_ok(&format!(
        r#"bin=$(echo /usr/lib/postgresql/*/bin)
        pstorage volume create db --size 2G
        pstorage ha add db --volume db:/srv/db
        pstorage ha move db {node}
        install -d -o postgres -g postgres /srv/db/data
        cd /; runuser -u postgres -- $bin/initdb --data-checksums /srv/db/data
        echo 'host all all {network}/24 trust' >>/srv/db/data/pg_hba.conf
        pstorage ha remove db
        pstorage ha add db --volume db:/srv/db --vip {vip}/24 --user postgres --check-tcp {PORT} -- \
            $bin/postgres -D /srv/db/data -c 'listen_addresses=*' -c checkpoint_timeout=30"#,
        node = host.name
    ))?;
    let create = || Connection::open(QUERY_TIMEOUT)?.query("create table rows (id bigint primary key, payload text)");
    super::poll("PostgreSQL to accept a table", create).map(drop)
}

/// A connection that speaks PostgreSQL's simple query protocol. Unlike `psql`, it costs no process for each commit.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(timeout: Duration) -> Result<Connection> {
        let stream = TcpStream::connect_timeout(&SocketAddr::from((address(ADDRESS), PORT)), CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(timeout))?;
        let mut connection = Connection(BufReader::new(stream));
        // The startup message of protocol 3.0 has no type.
        connection.request(b"", b"\0\x03\0\0user\0postgres\0\0")?;
        Ok(connection)
    }

    /// Returns the first column of each row, once the transaction has been committed.
    fn query(&mut self, sql: &str) -> Result<Vec<String>> {
        self.request(b"Q", format!("{sql}\0").as_bytes())
    }

    fn request(&mut self, kind: &[u8], body: &[u8]) -> Result<Vec<String>> {
        self.0.get_mut().write_all(&[kind, &u32::try_from(body.len() + 4)?.to_be_bytes(), body].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
            self.0.read_exact(&mut body)?;
            match kind {
                // The value follows the number of columns and its own length.
                b'D' => rows.push(String::from_utf8_lossy(body.get(6..).context("a short row")?).into_owned()),
                b'E' => bail!("PostgreSQL reports: {}", String::from_utf8_lossy(&body).replace('\0', " ")),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.0.get_mut().write_all(b"X\0\0\0\x04");
    }
}

/// Commits rows until it is dropped.
pub struct Client {
    acknowledged: Arc<Mutex<Vec<u64>>>,
}

impl Client {
    pub fn start() -> Client {
        let acknowledged = Arc::default();
        let list = Arc::downgrade(&acknowledged);
        std::thread::spawn(move || {
            let mut id = 0;
            while list.strong_count() > 0 {
                // Errors are expected while the database moves.
                let _ = commit_rows(&mut id, &list);
                std::thread::sleep(PAUSE);
            }
        });
        Client { acknowledged }
    }

    pub fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Fails unless the table has every acknowledged row with its content.
    pub fn verify(&self) -> Result<()> {
        let expected = self.acknowledged();
        let read = || Connection::open(QUERY_TIMEOUT)?.query(&format!("select id from rows where payload = {PAYLOAD}"));
        let found = super::poll("the table", read)?;
        let found = found.iter().map(|id| id.parse()).collect::<Result<BTreeSet<u64>, _>>()?;
        let missing = Vec::from_iter(expected.iter().filter(|id| !found.contains(id)));
        ensure!(missing.is_empty(), "{} of {} committed rows are lost: {missing:?}", missing.len(), expected.len());
        Ok(())
    }
}

fn commit_rows(id: &mut u64, acknowledged: &Weak<Mutex<Vec<u64>>>) -> Result<()> {
    let mut connection = Connection::open(COMMIT_TIMEOUT)?;
    for _ in 0..ROWS_PER_CONNECTION {
        *id += 1;
        connection.query(&format!("insert into rows select id, {PAYLOAD} from (values ({id})) as new (id)"))?;
        let list = acknowledged.upgrade().context("the client has stopped")?;
        list.lock().unwrap_or_else(PoisonError::into_inner).push(*id);
        std::thread::sleep(PAUSE);
    }
    Ok(())
}
