//! A client of a [`ClusterHost`] for tests. It sends one request at a time.

use super::ClusterHost;
use crate::gateway::ConnectionId;
use dkc_types::limits::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX};
use dkc_wire::client::{Encoder, Hello, Reply, decode_reply};
use dkc_wire::frame::Frame;

impl ClusterHost {
    /// Opens the connection that [`ClusterHost::ask_gateway`] uses.
    pub fn connect(&mut self, site: usize) {
        let hello = Hello::new("");
        self.ask_gateway(site, |encoder, out| encoder.hello(out, 1, &hello));
    }

    /// Sends a request, and runs the cluster until the reply comes. Drops earlier frames.
    pub fn ask_gateway(&mut self, site: usize, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Reply {
        let mut bytes = Vec::new();
        encode(&mut Encoder::new(), &mut bytes);
        let request = parse(&bytes, REQUEST_BYTES_MAX);
        let request_id = request.request_id;
        self.frames.clear();
        self.request(site, ConnectionId(1), request);

        let reply = |cluster: &ClusterHost| {
            let answers = cluster.frames.iter().filter(|(frame, _)| frame.answers);
            let mut frames = answers.map(|(_, bytes)| parse(bytes, REPLY_BYTES_MAX));
            let frame = frames.find(|frame| frame.request_id == request_id)?;
            Some(decode_reply(frame.kind, frame.payload).expect("a reply"))
        };
        self.run_until(|cluster| reply(cluster).is_some());
        reply(self).expect("it has come")
    }
}

fn parse(bytes: &[u8], bytes_max: usize) -> Frame<'_> {
    Frame::parse(bytes, bytes_max).expect("intact").expect("whole")
}
