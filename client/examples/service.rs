//! A web service with axum and SQLite that survives a cache outage under load.
//!
//! `cargo build --release && cargo run --release -p velodrome-client --example service` starts the
//! service, a node and 64 visitors. It kills the node after a third of the run, restarts it after
//! two thirds, and prints throughput and latency for each phase. An optional argument is the path
//! of the `velodrome` binary.

use std::error::Error;
use std::net::TcpListener;
use std::path::{Path as FilePath, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use rusqlite::{Connection, OptionalExtension};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use velodrome_client::{Cache, Ttl, Typed};

const PRODUCTS: u32 = 1000;
const VISITORS: u32 = 64;
/// One in this many visits changes a price.
const VISITS_PER_CHANGE: u32 = 100;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Product {
    name: String,
    cents: u32,
}

#[derive(Clone)]
struct Shop {
    products: Typed<Product>,
    database: Arc<Mutex<Connection>>,
    queries: Arc<AtomicU64>,
}

impl Shop {
    fn new(cache: &Cache) -> Result<Self, Failure> {
        let mut database = Connection::open_in_memory()?;
        database.execute(
            "CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, cents INTEGER)",
            (),
        )?;
        let fill = database.transaction()?;
        for id in 0..PRODUCTS {
            fill.execute("INSERT INTO products VALUES (?, ?, 900)", (id, format!("bell {id}")))?;
        }
        fill.commit()?;
        let ttl = Ttl::minutes(1).stale(Duration::from_secs(60)).missing(Duration::from_secs(5));
        let database = Arc::new(Mutex::new(database));
        Ok(Self { products: cache.typed("product:", ttl), database, queries: Arc::default() })
    }

    /// Runs a statement on a thread that may block.
    async fn query<T: Send + 'static>(
        self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        self.queries.fetch_add(1, Ordering::Relaxed);
        let run = move || query(&self.database.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(tokio::task::spawn_blocking(run).await??)
    }

    async fn product(&self, id: u32) -> Result<Option<Arc<Product>>, velodrome_client::Error> {
        let shop = self.clone();
        let load = move || {
            shop.query(move |database| {
                let sql = "SELECT name, cents FROM products WHERE id = ?";
                let row =
                    |row: &rusqlite::Row<'_>| Ok(Product { name: row.get(0)?, cents: row.get(1)? });
                database.query_row(sql, [id], row).optional()
            })
        };
        self.products.optionally_get_with(id, load).await
    }

    async fn change_price(&self, id: u32, cents: u32) -> Result<bool, Failure> {
        let sql = "UPDATE products SET cents = ? WHERE id = ?";
        let changed =
            self.clone().query(move |database| database.execute(sql, (cents, id))).await?;
        // A cache outage must not fail the request. The client repeats the removal.
        let _ = self.products.remove(id).await;
        Ok(changed > 0)
    }
}

async fn show(State(shop): State<Shop>, Path(id): Path<u32>) -> Result<Json<Product>, StatusCode> {
    match shop.product(id).await {
        Ok(Some(product)) => Ok(Json(Product::clone(&product))),
        Ok(None) => Err(StatusCode::NOT_FOUND),
        Err(_) => Err(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

async fn change(
    State(shop): State<Shop>,
    Path(id): Path<u32>,
    Json(cents): Json<u32>,
) -> StatusCode {
    match shop.change_price(id, cents).await {
        Ok(true) => StatusCode::NO_CONTENT,
        Ok(false) => StatusCode::NOT_FOUND,
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// One client of the service: reads products and occasionally changes a price.
async fn visit(
    address: String,
    visitor: u32,
    end: Instant,
) -> Result<Vec<(Instant, Duration)>, Failure> {
    let mut stream = BufReader::new(TcpStream::connect(address).await?);
    let mut visits = Vec::new();
    for number in 0.. {
        let began = Instant::now();
        if began >= end {
            break;
        }
        let id = (visitor * 7919 + number * 31) % PRODUCTS;
        let request = match number % VISITS_PER_CHANGE {
            0 => {
                let body = (500 + number % 900).to_string();
                let head = "host: shop\r\ncontent-type: application/json";
                format!(
                    "PUT /products/{id} HTTP/1.1\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                )
            }
            _ => format!("GET /products/{id} HTTP/1.1\r\nhost: shop\r\n\r\n"),
        };
        stream.get_mut().write_all(request.as_bytes()).await?;
        let (mut line, mut len) = (String::new(), 0);
        stream.read_line(&mut line).await?;
        if !line.starts_with("HTTP/1.1 20") {
            return Err(format!("{request:?} returned {line:?}").into());
        }
        while line != "\r\n" {
            line.clear();
            stream.read_line(&mut line).await?;
            len =
                line.strip_prefix("content-length: ").map_or(Ok(len), |len| len.trim().parse())?;
        }
        stream.read_exact(&mut vec![0; len]).await?;
        visits.push((began, began.elapsed()));
    }
    Ok(visits)
}

/// A node process, killed on drop.
struct Node(Child);

impl Node {
    fn start(program: &FilePath, port: u16) -> Result<Self, Failure> {
        let started = Command::new(program)
            .args(["--resp-port", &port.to_string(), "--http-port", "0", "--memcached-port", "0"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        Ok(Self(started.map_err(|error| format!("{}: {error}", program.display()))?))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) async fn run(program: &FilePath, seconds: f64) -> Result<(), Failure> {
    let port = TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port();
    let node = Node::start(program, port)?;
    let cache = Cache::new(&format!("127.0.0.1:{port}"))?;
    let shop = Shop::new(&cache)?;
    let queries = Arc::clone(&shop.queries);
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await?;
    let address = listener.local_addr()?.to_string();
    let routes = Router::new().route("/products/{id}", get(show).put(change)).with_state(shop);
    let service = tokio::spawn(async move { axum::serve(listener, routes).await });

    let (phase, began) = (Duration::from_secs_f64(seconds / 3.0), Instant::now());
    let visit = |visitor| tokio::spawn(visit(address.clone(), visitor, began + phase * 3));
    let visitors: Vec<_> = (0..VISITORS).map(visit).collect();
    let mut query_counts = vec![0];
    tokio::time::sleep(phase).await;
    query_counts.push(queries.load(Ordering::Relaxed));
    drop(node);
    tokio::time::sleep(phase).await;
    query_counts.push(queries.load(Ordering::Relaxed));
    let _node = Node::start(program, port)?;
    let mut visits = Vec::new();
    for visitor in visitors {
        visits.extend(visitor.await??);
    }
    query_counts.push(queries.load(Ordering::Relaxed));
    service.abort();

    println!("cache  visits/s    p50 ms    p99 ms   SQLite/s");
    for (number, name) in ["up", "down", "back"].into_iter().enumerate() {
        let from = began + phase * number as u32;
        let during = visits.iter().filter(|(at, _)| (from..from + phase).contains(at));
        let mut latencies: Vec<Duration> = during.map(|(_, latencies)| *latencies).collect();
        latencies.sort_unstable();
        let ms = |percentile: usize| {
            latencies
                .get(latencies.len() * percentile / 100)
                .map_or(0.0, |it| it.as_secs_f64() * 1e3)
        };
        let per_second = |count: f64| count / phase.as_secs_f64();
        let (visits, queries) = (
            per_second(latencies.len() as f64),
            per_second((query_counts[number + 1] - query_counts[number]) as f64),
        );
        println!("{name:5} {visits:9.0} {:9.2} {:9.2} {queries:10.0}", ms(50), ms(99));
    }
    println!("{:?}", cache.stats());
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let program = std::env::args_os().nth(1).map(PathBuf::from);
    run(&program.unwrap_or_else(|| "target/release/velodrome".into()), 6.0).await
}
