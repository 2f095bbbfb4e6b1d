//! A helper that raises an alarm in a replica through etcd's Maintenance API.

use etcd_api::pb::etcdserverpb::{
    AlarmRequest, AlarmType, alarm_request::AlarmAction, maintenance_client::MaintenanceClient,
};
use replica::Replica;

pub(crate) async fn raise_alarm(replica: &Replica, alarm: AlarmType) {
    let member_id = replica.status().borrow().member_id;
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", replica.client_addr())).unwrap();
    let request = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: alarm.into() };
    MaintenanceClient::new(endpoint.connect().await.unwrap()).alarm(request).await.unwrap();
}
