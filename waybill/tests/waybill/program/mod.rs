//! Runs the real program on loopback and checks its output and exit codes.

mod addresses;
mod administration;
mod bench;
mod dead_letters;
mod failures;
mod full_disk;
mod garbage;
mod imported_names;
mod ipv6;
mod leases;
mod looking;
mod messages;
mod metrics;
mod rocketmq_files;
mod standalone;
mod store;
mod tls;
mod work;
