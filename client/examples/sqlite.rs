//! A shop that stores its products in SQLite, behind a cache. Start a node, then run:
//!
//! ```sh
//! cargo run -p velodrome-client --example sqlite -- redis://127.0.0.1:6379
//! ```

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension};
use serde::{Deserialize, Serialize};
use velodrome_client::{Cache, Ttl};

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Product {
    name: String,
    cents: u32,
}

/// Fresh for a minute, then served stale for ten more while it is refreshed. Missing products are
/// cached too (negative caching).
const TTL: Ttl = Ttl::minutes(1).stale(Duration::from_secs(600)).missing(Duration::from_secs(5));

#[derive(Clone)]
struct Shop {
    cache: Cache,
    database: Arc<Mutex<Connection>>,
}

impl Shop {
    fn open(address: &str) -> Result<Self, Box<dyn Error>> {
        let database = Connection::open_in_memory()?;
        database.execute_batch(
            "CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, cents INTEGER);
             CREATE TABLE views (product TEXT PRIMARY KEY, count INTEGER);
             INSERT INTO products VALUES (7, 'bell', 900);",
        )?;
        Ok(Self { cache: Cache::new(address)?, database: Arc::new(Mutex::new(database)) })
    }

    /// Runs a statement on a thread that may block.
    async fn query<T: Send + 'static>(
        self,
        query: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Box<dyn Error + Send + Sync>> {
        let run = move || query(&mut self.database.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(tokio::task::spawn_blocking(run).await??)
    }

    /// Cache-aside.
    async fn product(&self, id: u32) -> Result<Option<Product>, velodrome_client::Error> {
        let shop = self.clone();
        let load = move || {
            shop.query(move |database| {
                println!("querying SQLite for product {id}");
                let sql = "SELECT name, cents FROM products WHERE id = ?";
                let product =
                    |row: &rusqlite::Row<'_>| Ok(Product { name: row.get(0)?, cents: row.get(1)? });
                database.query_row(sql, [id], product).optional()
            })
        };
        self.cache.optionally_get_with(&format!("product:{id}"), TTL, load).await
    }

    /// Write-through.
    async fn save(&self, id: u32, product: Product) -> Result<(), velodrome_client::Error> {
        let new = product.clone();
        let save = self.clone().query(move |database| {
            let sql = "REPLACE INTO products VALUES (?, ?, ?)";
            database.execute(sql, (id, new.name, new.cents)).map(drop)
        });
        self.cache.write_through(&format!("product:{id}"), &product, TTL, save).await
    }
}

pub(crate) async fn run(address: &str) -> Result<(), Box<dyn Error>> {
    let shop = Shop::open(address)?;
    // The database starts fresh on each run, so invalidate what an earlier run cached.
    for id in [7, 8] {
        shop.cache.remove(&format!("product:{id}")).await?;
    }

    println!("1,000 visitors look at a product");
    let visitors = (0..1000).map(|_| {
        let shop = shop.clone();
        tokio::spawn(async move { shop.product(7).await })
    });
    for visitor in visitors.collect::<Vec<_>>() {
        assert_eq!(visitor.await??, Some(Product { name: "bell".into(), cents: 900 }));
    }
    assert_eq!(shop.product(8).await?, None);
    assert_eq!(shop.product(8).await?, None);

    println!("the price changes");
    let cheaper = Product { name: "bell".into(), cents: 700 };
    shop.save(7, cheaper.clone()).await?;
    assert_eq!(shop.product(7).await?, Some(cheaper));

    println!("views are counted");
    let counter = shop.clone();
    // Write-behind: 1,000 views, one transaction.
    let views =
        shop.cache.write_behind(Duration::from_secs(1), move |batch: Vec<(String, u32)>| {
            counter.clone().query(move |database| {
                println!("SQLite saves {} counter", batch.len());
                let transaction = database.transaction()?;
                for row in batch {
                    transaction.execute("REPLACE INTO views VALUES (?, ?)", row)?;
                }
                transaction.commit()
            })
        });
    for count in 1..=1000 {
        views.set("views:7", count, Duration::from_secs(3600)).await?;
    }
    views.close().await?;
    let count = |database: &mut Connection| {
        database.query_row("SELECT count FROM views", [], |row| row.get::<_, u32>(0))
    };
    assert_eq!(shop.clone().query(count).await.map_err(|error| error.to_string())?, 1000);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1);
    run(address.as_deref().unwrap_or("redis://127.0.0.1:6379")).await
}
