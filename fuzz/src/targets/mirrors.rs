//! The frames that a mirror peer sends.

use super::Target;
use mirror::{Frame, Offer, Refusal, Reply, Request, Settings, Transfer, Volume};

pub fn all() -> Vec<Target> {
    vec![Target { name: "mirror-frame", seeds, fix_up: None, run }]
}

fn seeds() -> Vec<Vec<u8>> {
    let offer = Offer {
        id: 1,
        generation: 2,
        volumes: vec!["vm1".into(), "vm2".into()],
        settings: Settings { interval: 60, rate: Some(9) },
    };
    let transfer = Transfer { volume: "vm1".into(), snapshot: 5, base: Some(6), offset: 7, is_exclusive: true };
    let requests = [Request::Open(offer), Request::Transfer(transfer)]
        .map(|request| Frame::Request { mirror: "m".into(), request });
    let replies =
        [Frame::Reply(Reply::Opened(vec![Volume::default()])), Frame::Refused(Refusal::Missing("vm1".into()))];
    requests.iter().chain(&replies).map(Frame::encode).collect()
}

fn run(bytes: &[u8]) -> Result<(), String> {
    let Some(frame) = Frame::decode(bytes) else { return Ok(()) };
    if let Frame::Request { request: Request::Open(offer), .. } = &frame
        && let Ok(copy) = offer.new_copy("peer", &["vm*".into()], 0, 0)
        && copy.volumes.iter().any(|name| !name.starts_with("vm") || name.contains(['/', '@', ' ']))
    {
        return Err(format!("accepted {offer:?}"));
    }
    match Frame::decode(&frame.encode()) {
        Some(again) if again == frame => Ok(()),
        again => Err(format!("{frame:?} becomes {again:?}")),
    }
}
