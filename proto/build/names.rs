//! Generates the tables that `src/names.rs` uses to find the names of namespaced objects in encoded messages.

use prost_types::{DescriptorProto, FileDescriptorSet};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write;

const PACKAGE: &str = ".rswarm.v1.";

/// The protobuf fields that hold names of namespaced objects, grouped by `Field` variant. Each line lists a message,
/// followed by its fields.
const FIELDS: [(&str, &str); 3] = [
    ("Generated", "ServiceSpec name\n CreateVolumeRequest name"),
    ("Shared", "Network name\n Allow from"),
    (
        "Name",
        "AlertSilence object
        ApplyPlanResponse name
        ApplySetResponse owner
        ApplySetResponse.Object name
        AssignedTask service_name depends_on
        BackupPolicy volume template
        BackupSnapshot volume
        BackupSource credentials
        BackupSpec credentials service
        BuildStart.ClusterSecretsEntry value
        ChangeBackupPolicyRequest volume
        ChangeProjectRequest owner services
        ChangeVolumeRequest name
        ClusterVolume name
        CompareRequest volume
        Container name owner
        Content name
        ContentFile name
        CreateContentRequest name
        CreateNetworkRequest name
        CreateServiceRequest networks
        CronJob name
        CronJobRequest name
        CronRun name
        Declaration owner
        DeclaredService.Joined network
        DeclaredSet owner keep recreates awaited
        DeclaredSet.AutoscaleEntry key
        DeclaredSet.BackupsEntry key
        DeclaredSet.CronJobsEntry key
        Dependency service
        EnterOpen task
        Event name
        Explanation name
        ExportVolumeRequest name
        GitSync name
        HttpCount service
        ImportVolumeChunk name
        ListBackupPoliciesResponse unprotected_volumes
        ListBackupSnapshotsRequest volume
        ListClusterVolumesResponse.Listed name services
        ListContentsRequest contents
        ListCronJobsRequest name
        ListNetworksRequest networks
        ListRoutesResponse.Warning service
        ListServicesRequest services
        ListSetsRequest owners
        ListTasksRequest services tasks
        ListTasksResponse.ServiceNamesEntry value
        ListVolumesRequest names
        LocalTasks stopped
        LogLine task_name
        LogsRequest of
        SearchLogsRequest of stack
        MeasureVolumesResponse.Copy name
        Mount.Volume source
        PauseSyncRequest name
        PauseUpdateRequest service
        PromoteCanaryRequest service
        PollSyncRequest name
        Problem name
        PutCronJobRequest networks
        PutSyncRequest name
        RebalanceRequest services
        RebalanceResponse.Begun name
        Rehearsal.Difference of
        Rehearsal.ObjectChange object
        Rehearsal.Place name
        Release.ChangesEntry key
        Release.ImagesEntry key
        Remaining name
        RemoveContentRequest content
        RemoveContentResponse name
        RemoveNetworkRequest network
        RemoveNetworkResponse name
        RemoveServiceRequest service
        RemoveServiceResponse name
        RemoveSetRequest owner
        RemoveSetVolumesRequest owner names external only
        RemoveSetVolumesResponse spared
        RemoveSetVolumesResponse.Removed name
        RemoveSyncRequest name
        RemoveVolumeRequest name
        RestoreVolumeBackupRequest volume target_volume
        RestoreVolumeEvent volume
        RollbackServiceRequest service
        ScaleServiceRequest service
        SetAutoscaleRequest service
        RollbackSetRequest owner
        RollbackSyncRequest name
        RouteStatus service
        Service run_of
        ServiceProgress failing_task
        ServiceSpec optional_dependencies
        SetNetworkShareRequest network
        SetSummary owner services networks secrets configs backups
        SetSummary.CronJob name runs
        StackSourceRequest owner
        SnapshotVolumeRequest name
        Spare.Shortfall service
        SuspendCronJobRequest name
        SyncPlan.Stack name
        SyncPoll name
        SyncRequest name
        Task service_name
        EvictTaskRequest task
        TaskActionRequest task
        TaskActionResponse task_name
        TaskProgress name
        TaskStorage current anonymous_prefix superseded
        UpdateContentRequest content
        UpdateContentResponse services cron_jobs
        UpdateNetworkRequest network
        UpdateNetworkResponse name
        UpdateServiceRequest service networks
        VerifyVolumeBackupRequest volume
        Volume name users
        VolumeCopy name
        WatchBackupRequest volume
        WatchServiceRequest service
        WhyRequest of",
    ),
];

type Messages<'a> = BTreeMap<String, &'a DescriptorProto>;

/// Generates Rust source for `METHODS`, and for a `Layout` constant for each message that contains object names.
pub fn generate(descriptors: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let files = || descriptors.file.iter().filter(|file| file.package() == "rswarm.v1");
    let mut messages = Messages::new();
    files().for_each(|file| collect(&mut messages, PACKAGE, &file.message_type));
    let mut generator = Generator { messages, ..Generator::default() };
    for (kind, line) in FIELDS.iter().flat_map(|(kind, lines)| lines.lines().map(move |it| (*kind, it))) {
        let mut names = line.split_whitespace();
        let message = format!("{PACKAGE}{}", names.next().unwrap_or_default());
        for name in names {
            let mut fields = generator.messages.get(&message).into_iter().flat_map(|it| &it.field);
            let field = fields.find(|it| it.name() == name).ok_or(format!("no field {message}.{name}"))?;
            generator.kinds.insert((message.clone(), field.number()), kind);
        }
    }
    let mut methods = String::new();
    for service in files().flat_map(|file| &file.service) {
        for method in &service.method {
            let path = format!("/rswarm.v1.{}/{}", service.name(), method.name());
            let [request, response] = [method.input_type(), method.output_type()]
                .map(|it| generator.layout(it).unwrap_or("&[]".into()));
            writeln!(methods, "Method {{ path: {path:?}, request: {request}, response: {response} }},")?;
        }
    }
    let constants = String::from_iter(generator.constants);
    Ok(format!("{constants}/// All RPCs.\npub static METHODS: &[Method] = &[\n{methods}];\n"))
}

fn collect<'a>(by_name: &mut Messages<'a>, prefix: &str, messages: &'a [DescriptorProto]) {
    for message in messages {
        let name = format!("{prefix}{}", message.name());
        collect(by_name, &format!("{name}."), &message.nested_type);
        by_name.insert(name, message);
    }
}

#[derive(Default)]
struct Generator<'a> {
    messages: Messages<'a>,
    kinds: BTreeMap<(String, i32), &'static str>,
    constants: BTreeSet<String>,
    /// The messages whose layouts are being generated. A recursive reference to one of them is skipped, so layouts have
    /// a finite depth.
    in_progress: BTreeSet<String>,
}

impl Generator<'_> {
    /// Generates the `Layout` constant for a message and returns its identifier; `None` if the message contains no
    /// object names.
    fn layout(&mut self, name: &str) -> Option<String> {
        let message =
            self.messages.get(name).copied().filter(|_| self.in_progress.insert(name.to_owned()))?;
        let mut fields = Vec::new();
        for field in &message.field {
            let kind = self.kinds.get(&(name.to_owned(), field.number())).map(ToString::to_string);
            let kind = kind.or_else(|| Some(format!("Message({})", self.layout(field.type_name())?)));
            fields.extend(kind.map(|kind| format!("({}, Field::{kind})", field.number())));
        }
        self.in_progress.remove(name);
        let constant =
            name.strip_prefix(PACKAGE).filter(|_| !fields.is_empty())?.replace('.', "_").to_uppercase();
        self.constants.insert(format!("const {constant}: Layout = &[{}];\n", fields.join(", ")));
        Some(constant)
    }
}
