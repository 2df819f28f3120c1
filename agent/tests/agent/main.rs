//! Integration tests of agents and supervisors with real processes, files and TLS, against a fake
//! cluster.
//!
//! A test that the host does not support is skipped, and its name says why.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::too_many_lines,
    reason = "a test's unwrap is its assertion, and a scenario reads best as one function"
)]

mod address;
mod allocatable;
mod cgroups;
mod cluster;
mod disk;
mod executor;
mod fetch;
mod fork_server;
mod image_host;
mod image_runtime;
mod isolate;
mod limits;
mod loopback;
mod multi_process;
mod namespace_user;
mod network;
mod oom_score;
mod paused;
mod pilot;
mod pod_host;
mod pod_images;
mod pod_isolation;
mod pod_lifecycle;
mod pod_recovery;
mod pod_streams;
mod power_cut;
mod servers;
mod service;
mod shutdown;
mod supervisor;
mod task_lifecycle;
mod test_host;
mod uploads;
mod wait;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    if executor::is_executor_process() {
        return executor::run();
    }
    libtest_mimic::run(&Arguments::from_args(), trials()).exit_code()
}

/// Creates one trial per listed function. An unlisted test is dead code, which clippy rejects.
macro_rules! trials {
    ($($module:ident { $($test:ident)* })*) => {
        vec![$($(Trial::test(concat!(stringify!($module), "::", stringify!($test)), || {
            $module::$test();
            Ok(())
        })),*),*]
    };
}

/// Like `trials`, for tests that not every host supports.
macro_rules! supported_trials {
    ($support:expr; $($module:ident { $($test:ident)* })*) => {{
        let support = $support;
        [$($(if_supported(
            support.clone(),
            concat!(stringify!($module), "::", stringify!($test)),
            $module::$test,
        )),*),*]
    }};
}

fn trials() -> Vec<Trial> {
    let mut trials = trials! {
        service {
            an_agent_joins_registers_heartbeats_and_runs_a_task
            a_run_outlives_its_agent_and_its_end_is_reported_later
            a_live_run_is_adopted_and_its_exit_reported
            however_often_the_agent_dies_each_task_runs_once
            a_kill_sends_sigterm_and_then_sigkill_after_the_grace
            a_kill_resumes_after_an_agent_crash
            a_killed_run_that_saves_during_an_agent_restart_is_no_success
            a_run_whose_supervisor_died_fails_and_leaves_nothing
            a_run_from_before_a_reboot_counts_as_ended
            statuses_are_kept_until_the_servers_are_back
            a_rejected_status_blocks_no_other
            one_bad_status_among_many_is_found_in_a_few_steps
            a_launch_failure_is_reported_with_its_cause
            a_task_that_is_gone_is_stopped_and_collected
            a_retry_is_a_separate_run
            a_run_without_output_leaves_five_inodes
            kill_tasks_on_exit_stops_the_tasks
            a_run_stopped_with_its_agent_reports_that_reason
            a_run_whose_container_was_restarted_reports_that_reason
            a_corrupt_record_affects_only_its_own_run
            a_spec_change_stops_the_current_run
            two_agents_do_not_share_a_data_directory
        }
        servers {
            an_agent_fails_over_from_a_partitioned_server
            a_restarted_agent_uses_the_servers_that_it_discovered
            an_agent_keeps_the_name_in_its_certificate
            an_agent_whose_object_was_deleted_registers_again
            a_certificate_is_renewed_and_used_without_a_restart
            a_locked_out_agent_rejoins_with_a_fresh_token_and_keeps_its_tasks
        }
        fetch {
            a_task_has_its_files_before_its_command_starts
            a_stalled_fetch_is_reported_and_blocks_no_other_task
            a_restarted_agent_repeats_an_unfinished_fetch
        }
        shutdown {
            a_shutdown_is_announced_and_its_work_returns_with_the_next_agent
            a_shutdown_needs_no_server
            a_system_pod_stops_last_with_or_without_the_agent
            a_shutdown_limits_the_grace_period_with_or_without_the_agent
            an_exit_with_0_after_sigterm_to_all_processes_is_no_success
        }
        executor {
            a_shutdown_reports_the_tasks_of_executors
            an_executor_runs_its_tasks_and_outlives_its_agent
            an_executor_that_is_stopped_shuts_down_and_its_tasks_end
            other_processes_cannot_impersonate_an_executor
            bad_calls_get_the_same_responses_as_in_mesos
        }
        loopback {
            a_task_connection_is_not_attributed_to_the_host
            a_connection_made_for_a_task_is_not_attributed_to_the_host
            a_task_reads_its_own_sandbox_and_nothing_else
            a_task_sees_only_the_state_of_its_own_framework
            ids_do_not_make_a_task_an_executor
        }
        disk {
            rotated_output_is_bounded_and_reads_as_one_log
        }
        supervisor {
            exit_causes_are_distinguished
            exec_failures_are_explained
            a_command_starts_with_default_signal_handling
            an_exit_is_seen_even_if_sigchld_was_ignored
            a_supervisor_that_gets_sigterm_lets_its_command_finish
            a_command_has_its_sandbox_outputs_session_and_nothing_else
            a_run_is_never_started_twice
            only_one_of_many_supervisors_starts_the_command
            nothing_outlives_the_command
            a_command_dies_with_its_supervisor
            without_cgroups_a_daemon_dies_with_its_own_lost_run
            without_cgroups_a_daemon_of_exec_dies_with_its_run
            supervisors_are_small
        }
        fork_server {
            runs_outlive_the_fork_server_and_it_is_restarted
            no_run_is_lost_if_the_fork_server_dies_during_launches
            a_supervisor_takes_further_runs_and_exits_when_idle
            a_confined_run_shares_no_supervisor
            a_mesos_task_leaves_its_supervisor_to_others_unless_it_changes_user
        }
        multi_process {
            processes_start_in_order_and_stop_in_reverse
            the_first_failure_ends_the_run_for_all
            hooks_run_beside_their_process
            the_agent_stops_a_run_through_its_supervisor
            a_process_stopped_for_a_probe_counts_as_failed
            leftover_children_are_killed_with_their_process
            a_failed_process_is_restarted
            exec_joins_the_environment_of_the_process
        }
        pilot {
            each_index_has_its_own_result_files_and_processes
            the_time_limit_applies_to_each_index
            cancelled_indexes_are_stopped_or_skipped
            a_stopped_pilot_stops_its_index_and_starts_no_other
            a_missing_program_fails_the_index_and_a_missing_directory_the_pilot
            an_index_whose_launcher_dies_is_no_success
        }
        uploads {
            an_item_is_text_and_a_bad_one_fails_only_its_index
            a_fetch_waits_for_the_servers_and_refuses_wrong_bytes
        }
        task_lifecycle {
            the_program_of_a_script_gets_the_signal_and_the_grace_period
            the_stop_signal_follows_a_pre_stop_hook_that_outlasts_the_grace_period
            the_startup_probe_of_a_sidecar_delays_later_containers
            a_task_that_waits_for_its_sidecar_can_be_killed
            sleep_hooks_delay_the_next_container_and_the_stop_signal
            an_unhealthy_sidecar_restarts_and_an_unhealthy_main_container_fails_the_task
            an_unhealthy_sidecar_restarts_while_no_directive_can_be_written
        }
        pod_lifecycle {
            a_container_restarts_alone_and_backs_off
            a_restart_reads_the_environment_again
            a_failed_container_fails_the_pod_once_the_others_have_ended
            containers_start_in_order_and_sidecars_stop_last
            a_failed_init_container_keeps_the_others_from_starting
            hooks_send_requests_and_sleep
            a_failed_post_start_hook_restarts_its_container
            probes_act_on_their_own_container
            an_http_probe_follows_ten_redirects
            a_forbidden_sysctl_or_an_unknown_runtime_handler_ends_the_pod
            a_deadline_ends_a_running_or_a_waiting_pod
            an_ephemeral_container_runs_once_beside_the_others
        }
        pod_recovery {
            no_container_runs_twice_however_often_the_agent_dies
            a_pod_starts_again_after_a_reboot_unless_its_policy_is_never
            a_pod_starts_again_after_the_loss_of_its_supervisor
            a_pod_that_stops_with_its_agent_starts_again_with_the_next
        }
        power_cut {
            a_pod_returns_whatever_is_left_of_its_records
            a_pod_that_never_restarts_ends_also_if_recovery_is_interrupted
        }
        pod_streams {
            the_unversioned_protocol_reports_only_failures
            stdin_once_ends_with_the_input_of_the_first_client
            a_forwarded_connection_ends_by_closing_the_websocket
            attach_ends_with_its_input_and_leaves_stdin_open
            attach_reaches_the_terminal_and_ends_with_its_container
        }
    };
    let allowed = isolate::can_isolate();
    let containers = allowed.clone().and_then(|()| cgroups::can_limit_memory());
    trials.extend(supported_trials! {
        containers.clone();
        allocatable {
            a_pod_that_fills_a_memory_volume_is_evicted_and_its_neighbour_stays
            adopted_runs_count_and_the_limit_follows_their_eviction
            process_ids_are_limited_for_each_agent
            a_namespace_leaves_process_ids_for_another
        }
        image_runtime {
            a_program_is_pid_1_on_request_or_if_it_is_an_init_system
            a_user_has_its_groups_working_directory_and_default_signals
            the_output_and_variables_of_a_program_are_in_proc_1
            the_stop_signal_is_the_containers_or_else_the_images
            submounts_are_read_only_on_request_and_in_a_task
            a_user_writes_to_its_sub_path
            a_volume_is_mounted_inside_a_read_only_volume
            the_volumes_of_an_image_are_writable_on_a_read_only_root
            hosts_is_a_writable_copy_on_the_host_network
            an_error_names_what_the_program_lacks
            a_32_bit_program_runs_under_the_default_seccomp_profile
        }
        uploads {
            tasks_of_any_user_change_their_own_copy_after_one_fetch
            each_index_finds_the_files_as_they_were_sent
            a_volume_among_sent_files_stays_for_the_next_index
        }
        pod_images {
            a_restart_and_a_reboot_keep_the_volumes_but_not_the_root
            nothing_leaks_however_often_the_agent_dies
            a_pod_that_stops_with_its_agent_leaves_no_mounts_and_keeps_its_data
            a_new_image_restarts_only_its_container
            an_image_volume_is_read_only_and_returns_after_a_reboot
            a_restart_pulls_again_if_the_policy_is_always
            a_finished_container_pulls_again_when_all_restart
            a_container_is_resized_in_place_or_by_a_restart
            an_ephemeral_container_sees_the_processes_of_its_target
        }
        pod_isolation {
            a_pod_has_the_defaults_of_kubernetes
            pid_1_is_entered_hooked_and_stopped
            containers_share_memory_and_on_request_their_processes
            a_pod_may_have_the_namespaces_of_the_host
            a_sysctl_applies_to_the_pod
            a_pod_may_have_a_user_namespace
        }
        limits {
            each_container_of_a_pod_has_its_own_limits_and_usage
            the_memory_limit_kills_only_its_container
            the_cpu_limit_throttles
            the_pids_limit_stops_forks
            only_the_standard_devices_can_be_opened
            a_runtime_finds_its_memory_limit
        }
        supervisor { a_device_is_denied_without_a_cgroup_that_filters }
    });
    trials.extend(supported_trials! {
        containers.clone().and(limits::find_java().map(drop));
        limits { java_sizes_its_heap_by_the_memory_limit }
    });
    trials.extend(supported_trials! {
        containers.clone().and(pod_isolation::has_app_armor());
        pod_isolation { app_armor_confines_a_container_and_what_enters_it }
    });
    trials.extend(supported_trials! {
        containers.and(limits::has_only_v2());
        limits {
            an_oom_kill_ends_the_whole_container
            processes_in_the_delegated_cgroup_move_to_a_leaf
        }
    });
    trials.extend(supported_trials! {
        oom_score::can_lower();
        oom_score { no_command_hook_or_probe_inherits_the_protection }
    });
    trials.extend(supported_trials! {
        network::can_create_namespaces();
        address {
            an_agent_beside_its_server_follows_the_hosts_address_and_name
            a_fixed_address_that_the_host_lacks_is_a_condition
            a_host_with_only_ipv6_has_a_condition_until_it_gets_ipv4
        }
    });
    for (name, test) in isolate::TESTS.into_iter().chain(namespace_user::TESTS) {
        trials.push(if_supported(allowed.clone(), name, test));
    }
    trials.push(if_supported(
        cgroups::can_limit_memory(),
        "service::memory_beyond_the_limit_fails_the_task_for_that_reason",
        service::memory_beyond_the_limit_fails_the_task_for_that_reason,
    ));
    trials.extend(supported_trials! { cgroups::can_limit_memory();
        limits {
            an_oom_kill_is_blamed_on_the_limit_that_caused_it
            a_restart_makes_up_for_an_oom_kill
        }
    });
    trials.extend(supported_trials! { power_cut::can_mount_images();
        power_cut {
            a_pod_waits_for_space_after_a_power_cut_on_a_full_disk
            a_run_that_lost_its_records_on_a_full_disk_does_not_start_again
            the_start_and_the_exit_of_a_run_are_on_the_disk
            the_result_of_a_finished_task_is_on_the_disk
            the_result_of_a_finished_task_of_an_executor_is_on_the_disk
        }
    });
    trials.push(if_supported(
        disk::can_mount(),
        "disk::on_a_full_disk_tasks_are_stopped_and_deleted_and_the_next_one_runs",
        disk::on_a_full_disk_tasks_are_stopped_and_deleted_and_the_next_one_runs,
    ));
    trials.push(if_supported(
        disk::can_mount(),
        "disk::a_full_disk_takes_from_the_namespace_that_filled_it",
        disk::a_full_disk_takes_from_the_namespace_that_filled_it,
    ));
    trials.push(if_supported(
        disk::can_mount(),
        "disk::an_agent_with_a_full_disk_ends_runs_rejects_new_ones_and_restarts",
        disk::an_agent_with_a_full_disk_ends_runs_rejects_new_ones_and_restarts,
    ));
    trials.push(if_supported(
        cgroups::can_limit_memory(),
        "service::a_lack_of_memory_of_the_host_is_not_blamed_on_the_task",
        service::a_lack_of_memory_of_the_host_is_not_blamed_on_the_task,
    ));
    trials.push(if_supported(
        multi_process::can_create_pid_namespaces(),
        "multi_process::pid_1_forwards_signals_and_reports_the_exit",
        multi_process::pid_1_forwards_signals_and_reports_the_exit,
    ));
    trials.push(if_supported(
        multi_process::can_create_pid_namespaces(),
        "multi_process::a_process_joins_the_pid_namespace_of_another",
        multi_process::a_process_joins_the_pid_namespace_of_another,
    ));
    trials.push(if_supported(
        paused::can_freeze(),
        "paused::a_paused_run_goes_on_with_the_next_agent_and_when_it_is_stopped",
        paused::a_paused_run_goes_on_with_the_next_agent_and_when_it_is_stopped,
    ));
    let networks: [(&str, fn()); 7] = [
        (
            "network::a_published_port_leads_to_its_run",
            network::a_published_port_leads_to_its_run,
        ),
        (
            "network::datagrams_that_were_early_reach_the_run_later",
            network::datagrams_that_were_early_reach_the_run_later,
        ),
        (
            "network::networks_outlive_their_agent",
            network::networks_outlive_their_agent,
        ),
        (
            "network::bandwidth_is_limited_in_both_directions",
            network::bandwidth_is_limited_in_both_directions,
        ),
        (
            "network::removal_spares_the_other_agents",
            network::removal_spares_the_other_agents,
        ),
        (
            "network::agents_of_one_host_have_bridges_of_their_own",
            network::agents_of_one_host_have_bridges_of_their_own,
        ),
        (
            "network::plugins_make_and_remove_a_network",
            network::plugins_make_and_remove_a_network,
        ),
    ];
    let allow = network::can_create_namespaces();
    trials.extend(networks.map(|(name, test)| if_supported(allow.clone(), name, test)));
    trials
}

/// Creates a test that not every host supports. If it is skipped, its name says why.
fn if_supported(support: Result<(), String>, name: &str, test: fn()) -> Trial {
    match support {
        Ok(()) => Trial::test(name, move || {
            test();
            Ok(())
        }),
        Err(reason) => Trial::test(format!("{name} SKIPPED: {reason}"), move || {
            Err(reason.into())
        })
        .with_ignored_flag(true),
    }
}
