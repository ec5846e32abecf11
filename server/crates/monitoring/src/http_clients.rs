//! The connections of the HTTP ports. The shards see only the few over which the HTTP threads send commands.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The open connections, by the addresses of the client and the node.
#[derive(Default)]
pub struct HttpClients(Mutex<BTreeMap<[SocketAddr; 2], Arc<HttpClient>>>);

/// One connection.
#[derive(Default)]
pub struct HttpClient {
    /// The user names in its certificate, if it has one.
    pub certificate_names: Vec<String>,
    connected_ms: u64,
    activity: Mutex<Activity>,
}

#[derive(Default)]
struct Activity {
    user: String,
    last_request_ms: u64,
    /// In the second of the last request, and in the one before it.
    requests: [u64; 2],
}

impl Activity {
    fn requests_at(&self, now_ms: u64) -> [u64; 2] {
        match (now_ms / 1000).saturating_sub(self.last_request_ms / 1000) {
            0 => self.requests,
            1 => [0, self.requests[0]],
            _ => [0; 2],
        }
    }
}

impl HttpClient {
    /// Counts a request that has been authenticated.
    pub fn count(&self, user: &str, now_ms: u64) {
        let mut activity = lock(&self.activity);
        let [current, previous] = activity.requests_at(now_ms);
        (activity.requests, activity.last_request_ms) = ([current + 1, previous], now_ms);
        user.clone_into(&mut activity.user);
    }
}

impl HttpClients {
    /// Lists a connection until [`Self::remove`].
    pub fn add(
        &self,
        ends: [SocketAddr; 2],
        certificate_names: Vec<String>,
        now_ms: u64,
    ) -> Arc<HttpClient> {
        let client = Arc::new(HttpClient {
            certificate_names,
            connected_ms: now_ms,
            ..HttpClient::default()
        });
        lock(&self.0).insert(ends, client.clone());
        client
    }

    /// Forgets a connection that has ended.
    pub fn remove(&self, ends: [SocketAddr; 2]) {
        lock(&self.0).remove(&ends);
    }

    /// The connections in the format of CLIENT LIST. They have no id, because no command can address them.
    pub fn list(&self, now_ms: u64) -> String {
        let line = |([address, _], client): (&[SocketAddr; 2], &Arc<HttpClient>)| {
            let activity = lock(&client.activity);
            let [age, idle] =
                [client.connected_ms, activity.last_request_ms.max(client.connected_ms)]
                    .map(|since_ms| now_ms.saturating_sub(since_ms) / 1000);
            let (user, [_, rate]) = (&activity.user, activity.requests_at(now_ms));
            format!(
                "addr={address} age={age} idle={idle} user={user} lib-name=HTTP cmds-per-s={rate}\n"
            )
        };
        lock(&self.0).iter().map(line).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_whole_second() {
        let (clients, ends) = (HttpClients::default(), [SocketAddr::from(([127, 0, 0, 1], 9)); 2]);
        let client = clients.add(ends, Vec::new(), 1000);
        [5000, 5900, 6100].into_iter().for_each(|now_ms| client.count("ann", now_ms));
        let expected = "addr=127.0.0.1:9 age=5 idle=0 user=ann lib-name=HTTP cmds-per-s=2\n";
        assert_eq!(clients.list(6500), expected);
        assert!(clients.list(7000).ends_with("=1\n") && clients.list(8000).ends_with("=0\n"));
        clients.remove(ends);
        assert_eq!(clients.list(8000), "");
    }
}
