//! No CSI volume is lost, leaked or attached twice, whichever call fails or times out.
//! `stoa-e2e csi` also kills servers and agents at every call.

use stoa_harness::csi::{CsiCampaign, CsiFault};
use stoa_harness::host;

#[test]
fn csi_volumes_survive_a_fault_at_every_call() {
    host::run_test(async || {
        let mut campaign = Box::pin(CsiCampaign::start(1)).await?;
        let faults = [CsiFault::Fail, CsiFault::FailAfter, CsiFault::Hang];
        assert_eq!(Box::pin(campaign.run_lives(&faults)).await?, 45);
        Box::pin(campaign.finish()).await
    });
}
