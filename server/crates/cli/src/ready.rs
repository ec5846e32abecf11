//! `velodrome ready`: a readiness probe for containers and scripts.

use std::io::{self, Read, Write};

use clap::Parser;
use velodrome_config::Config;

use crate::connection::{TlsOptions, connect_tcp, local_address, parse_address};
use crate::{Failure, usage_error};

/// The HTTP port if `--connect` has none.
const PORT_DEFAULT: u16 = 8080;

#[derive(Parser)]
#[command(
    about = "Check whether a node has joined its cluster and accepts requests",
    after_help = "Exit codes: 0 if the node is ready, 1 if it is not, 2 if it is unreachable."
)]
pub(crate) struct Ready {
    /// HTTP address of the node [default: from the node's environment variables and config file, else
    /// 127.0.0.1:8080]
    #[arg(long, value_name = "HOST:PORT")]
    connect: Option<String>,
    /// Connect over HTTPS
    #[arg(long)]
    tls: bool,
    #[command(flatten)]
    trust: TlsOptions,
}

pub(crate) fn run(ready: &Ready) -> Result<String, Failure> {
    let mut trust = ready.trust.clone();
    let (address, is_encrypted) = match &ready.connect {
        Some(text) => (parse_address(text, PORT_DEFAULT)?, ready.tls),
        None => {
            let node_config = Config::from_environment();
            let is_encrypted =
                node_config.has_only_https() || ready.tls && node_config.http_tls_port != 0;
            let port = if is_encrypted { node_config.http_tls_port } else { node_config.http_port };
            if port == 0 {
                let text = "VELODROME_HTTP_PORT is 0, but the readiness check needs HTTP";
                return Err(usage_error(text));
            }
            let address = local_address(&node_config, port);
            trust.own = Some(node_config.tls);
            (address, is_encrypted || ready.tls)
        }
    };
    let unreachable_error = |error: io::Error| {
        usage_error(format!(
            "cannot reach a node over HTTP at {address} ({error}): specify one with --connect"
        ))
    };
    let response =
        get_ready(&address, is_encrypted.then_some(&trust)).map_err(unreachable_error)?;
    if response.starts_with("HTTP/1.1 200 ") {
        return Ok("ready\n".to_owned());
    }
    let (_, problem) = response.split_once("\r\n\r\n").unwrap_or_default();
    let problem: serde_json::Value = serde_json::from_str(problem)?;
    Err(problem["detail"].as_str().unwrap_or("not ready").into())
}

fn get_ready(address: &str, trust: Option<&TlsOptions>) -> io::Result<String> {
    let stream = connect_tcp(address)?;
    let mut stream = match trust {
        None => Box::new(stream),
        Some(trust) => trust.wrap_stream(address, stream)?,
    };
    write!(stream, "GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
