//! Message authentication with the cluster secret, which may be rotated while the node runs.
//!
//! A node signs with its first secret and accepts all of them. Connections that are open stay so.

use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use velodrome_config::ClusterSecrets;

use super::local::LocalNode;

/// How often `--cluster-secret-file` is read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The HMAC keys for one purpose: that of the signing secret, then those of the others.
pub(crate) struct Keys(Vec<Vec<u8>>);

impl Keys {
    /// These secrets or password hashes, each followed by `binding`.
    pub(crate) fn new<'a>(keys: impl IntoIterator<Item = &'a str>, binding: &[u8]) -> Keys {
        Keys(keys.into_iter().map(|key| [key.as_bytes(), binding].concat()).collect())
    }

    /// The MAC of these parts, one after the other.
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        hmac(&self.0[0], parts).finalize().into_bytes().into()
    }

    /// Whether `mac` is the MAC of these parts under any key, or its first bytes.
    pub(crate) fn verify(&self, parts: &[&[u8]], mac: &[u8]) -> bool {
        self.0.iter().any(|key| hmac(key, parts).verify_truncated_left(mac).is_ok())
    }
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("an HMAC takes keys of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac
}

/// Follows the changes of `--cluster-secret-file`. An invalid file is reported once, and ignored.
pub(crate) async fn reload(local: Arc<LocalNode>) {
    let Some(path) = &local.config.secret_file else { return };
    // A pipe can be read only once.
    if !path.is_file() {
        return;
    }
    let (mut previous, mut reported) = (None, None);
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let file = path.clone();
        let read = local.platform.unblock(move || ClusterSecrets::read(&file));
        let Ok(read) = read.await else { return };
        // It may be half written until it has been the same twice.
        if previous.replace(read.clone()).as_ref() != Some(&read) {
            continue;
        }
        let current = local.secrets();
        match read.and_then(|next| next.check_follows(&current).map(|()| next)) {
            Ok(next) if next == current => reported = None,
            Ok(next) => {
                tracing::info!(
                    fingerprints = next.fingerprints(),
                    "the cluster secret has changed"
                );
                local.set_secrets(next);
            }
            Err(reason) if reported.as_ref() == Some(&reason) => {}
            Err(reason) => {
                tracing::error!("{}: {reason}; the previous secret stays in use", path.display());
                reported = Some(reason);
            }
        }
    }
}
