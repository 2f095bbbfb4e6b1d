//! Tests Raft clusters whose replicas run in one process, over real TCP and mostly on real files. The tests stop
//! replicas, partition them and corrupt their files.

mod catch_up;
mod common;
mod cut_net;
mod damage;
mod disks;
mod foreign_files;
mod forming;
mod integrity;
mod leader_loss;
mod log_bytes;
mod lost_log;
mod majority;
mod members;
mod members_without_quorum;
mod moves;
mod new_clusters;
mod partitions;
mod reads;
mod repair;
mod salvage;
mod silent_leader;
mod slow_links;
mod slow_net;
mod stored_values;
mod upgrade;
