//! Lets `quorate/testing` of the npm package choose the steps, with one line of JSON for each.
//!
//! Each answer is a line with `value` or `error`. The first one comes unasked, and has the ports.
//! Invariant: the end of standard input ends the run, even during a step, so a test that is killed
//! leaves no process behind.

use std::io::{self, BufRead, Read};

use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use super::machines::Machines;
use crate::admin::{Failure, answer};

const LINE_BYTES_MAX: u64 = 4_096;

pub(super) async fn serve(machines: &mut Machines<'_>) -> Result<(), Failure> {
    // The caller sends a step only when the last one is answered.
    let (sender, mut lines) = mpsc::channel(1);
    let (open, closed) = oneshot::channel();
    let reader = std::thread::Builder::new().spawn(move || open.send(read_lines(&sender)));
    reader.map_err(|error| Failure::Fatal(format!("cannot start a thread: {error}")))?;
    answer(&format!("{}\n", json!({ "value": machines.ports() })))?;
    let steps = async {
        while let Some(line) = lines.recv().await {
            let result = match serde_json::from_str(&line) {
                Ok(step) => machines.apply(&step).await,
                Err(error) => Err(format!("wrong arguments in {}: {error}", line.trim())),
            };
            let reply =
                result.map_or_else(|it| json!({ "error": it }), |it| json!({ "value": it }));
            answer(&format!("{reply}\n"))?;
        }
        Ok::<(), Failure>(())
    };
    tokio::select! {
        biased;
        Ok(read) = closed => read.map_err(|error| Failure::Usage(error.to_string()))?,
        result = steps => result?,
    }
    machines.check_running().map_err(Failure::Fatal)
}

fn read_lines(lines: &mpsc::Sender<String>) -> io::Result<()> {
    loop {
        let mut line = String::new();
        let length = io::stdin().lock().take(LINE_BYTES_MAX + 1).read_line(&mut line)?;
        if length as u64 > LINE_BYTES_MAX {
            return Err(io::Error::other(format!("a step exceeds {LINE_BYTES_MAX} bytes")));
        }
        if length == 0 || lines.blocking_send(line).is_err() {
            return Ok(());
        }
    }
}
