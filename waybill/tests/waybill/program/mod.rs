//! The program as a person or a script meets it: real processes on loopback, arguments in, text and exit codes out.

mod administration;
mod bench;
mod dead_letters;
mod failures;
mod full_disk;
mod garbage;
mod ipv6;
mod leases;
mod messages;
mod metrics;
mod standalone;
mod tls;
