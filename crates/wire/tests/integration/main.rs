//! Tests of RESP and the peer protocol through the crate's public interface.

mod fixture;
mod peer_frame;
mod peer_handshake;
mod refusals;
mod reply_buf;
mod resp_blocking;
mod resp_client;
mod resp_reply;
mod resp_request;
mod resp_request_pieces;
