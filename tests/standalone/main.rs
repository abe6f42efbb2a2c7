//! One node as a process, with its clients, its files and the servers that it takes data from. Some topics also try
//! a cluster.

mod atomic;
mod backups;
mod blocking;
mod connections;
mod damaged_disk;
mod defaults;
mod disk_remedies;
mod documents;
mod drivers;
mod feed;
mod files;
mod following;
mod foreign_clients;
mod functions;
mod hot_keys;
mod kept;
mod manual;
mod messages;
mod model;
mod monitoring;
mod moving;
mod operating;
mod redis_8;
mod redis_crate;
mod regrouping;
mod replaced_files;
mod reply_shapes;
mod search;
mod secured;
mod stored_by_releases;
mod tiered;
mod together;
mod unix_socket;
mod users;
mod version;

use gridkv_tests as support;
