//! Tests the gateway with common clients: curl, h2load and gRPC-style clients.

mod fixture;
mod programs;
mod streams;
