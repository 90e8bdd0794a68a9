package member

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// Server is the own PostgreSQL server with its files and its data, as far as the steps of a member need them.
type Server interface {
	ServerFiles
	ServerRun
	ServerData
	SetSlots(ctx context.Context, c election.SlotChanges) error
	// Status is what a leader publishes with its position, History the timeline history.
	Status(v *election.View, optime election.LSN) election.Status
	History(v *election.View) ([]election.TimelineRecord, error)
	// Config is the dynamic configuration to write back to a store that has lost it, or has one that nobody can read, of a revision. Nil: none.
	Config() (config []byte, over int64)
	// OwnConfig is that of a cluster that follows no other one: without standby_cluster.
	OwnConfig() ([]byte, error)
	// See looks at the server and fills in what it finds. What it returns, if anything, is called under the lock of the Facts, just before that becomes the
	// present, and may still add to it.
	See(ctx context.Context, s *Seen) (complete func())
	// LogEnd is where the log on disk ends, which was seen to go as far as known.
	LogEnd(ctx context.Context, known election.LSN) (election.LSN, error)
	// Describe is what this member publishes of itself, with the positions of its log or without; nil: nothing just now.
	Describe(v *election.View, positions bool) []byte
	// Classify says what may be done about a failure, and how much longer than usual a job waits after it.
	Classify(err error) (election.FailureClass, time.Duration)
}

// ServerFiles is the configuration.
type ServerFiles interface {
	// Configure writes the files for a role and a source. The server goes by them after a reload, or after a start.
	Configure(v *election.View, standby bool, up Upstream) (Changed, error)
	// CallMe is the name under which this member streams from another; empty: its plain one.
	CallMe(upstream string) string
	// Applied is told when a changed dynamic configuration has reached the server.
	Applied(changed Changed)
	// KeepUpstream keeps for the next life whom the files follow.
	KeepUpstream(up Upstream) error
	// SetSync makes a setting of synchronous_standby_names the one in force, and proves it as far as that is possible in the time given.
	SetSync(ctx context.Context, setting election.SyncSetting) (SyncProof, error)
	// LoadSync is a shorter way to that for a standby which is about to be promoted, where there is one; done: what tells commits to wait has
	// loaded the setting. ahead are those who may have received more than this member: their word counts later.
	LoadSync(ctx context.Context, setting election.SyncSetting, ahead []string) (done bool, err error)
	// Freeze records durably that this member follows the holder of a leader key no longer. It stops the walreceiver and the restore and proves
	// that. recorded: the record stands, whatever became of the proof.
	Freeze(ctx context.Context, rec Freezing) (f Frozen, recorded bool, err error)
	// Unfreeze removes the record.
	Unfreeze() error
	// ReserveTimeline makes the next promotion begin a timeline of that number. Zero, or no more than the current one: it is refused.
	ReserveTimeline(ctx context.Context, current, next election.Timeline) error
}

// Changed says what became of the files.
type Changed struct {
	Files bool
	// Settings are the names of those that changed; RestartNeeded: some of them count after a restart only.
	Settings      []string
	RestartNeeded bool
}

// SyncProof says whether a setting is in force, and if not, why that is not known.
type SyncProof struct {
	InForce bool
	// Loaded: what tells commits to wait has loaded it, or one before it that is not empty.
	Loaded bool
	Why    string
}

// ServerRun is how the server is started and stopped. The fencer does it; these are the things round that.
type ServerRun interface {
	// RenewFencer puts a fencer of this agent's build in the place of an older one. The server is down, and about to be started.
	RenewFencer(ctx context.Context)
	// StartSpec completes what the fencer is asked to start. local: a server that nobody outside can reach.
	StartSpec(spec fencer.StartSpec, local bool) (fencer.StartSpec, error)
	// StartAnyhow runs start. Where the server does not start by its new files, it may have them written again in another way, and start it again.
	StartAnyhow(ctx context.Context, start, write func() error) error
	// Accepts says that the server takes connections.
	Accepts(ctx context.Context) bool
	// Started and StartFailure take up how the last start came out.
	Started()
	StartFailure() error
	// BeforeStandby is what has to be done with the data of a server that is down before it starts as a standby.
	BeforeStandby(ctx context.Context, v *election.View, up Upstream) error
	// BeforePromotion runs the user's script, and lets others have the log. AwaitPromotion waits for the end of recovery.
	BeforePromotion(ctx context.Context) error
	AwaitPromotion(ctx context.Context) error
	// BeforeStop runs the user's script. Its outcome does not matter.
	BeforeStop(ctx context.Context)
	// Checkpoint makes a shutdown short.
	Checkpoint(ctx context.Context) error
	// StopCleanly asks for a clean shutdown, which waits for nobody but the members.
	StopCleanly(ctx context.Context) error
	// StopPatience is how long a clean shutdown may take. StopHangs: this one waits for something that will not come.
	StopPatience() time.Duration
	StopHangs() bool
	// Answers asks the server once more whether it answers at all.
	Answers(ctx context.Context) bool
	// CanRestart says why a server that runs would not start again.
	CanRestart(ctx context.Context, v *election.View) error
}

// ServerData is the data directory.
type ServerData interface {
	Control() (Control, error)
	// ShutdownEnd is where the record of a shutdown checkpoint ends.
	ShutdownEnd() (election.LSN, error)
	// Compare says how the local history stands to a member's.
	Compare(ctx context.Context, v *election.View, with election.Member) (Comparison, error)
	// MayFollow says why a running standby may not be pointed at another source, and how their histories stand where that is known.
	MayFollow(ctx context.Context, v *election.View, act election.Follow) (Comparison, error)
	// CouldFollow says why this server could not follow a member that becomes the leader.
	CouldFollow(ctx context.Context, v *election.View, m election.Member) error
	// CanRewind, CanClone look whether it can be done, before anything is taken away.
	CanRewind(ctx context.Context, v *election.View, act election.Rewind) error
	CanClone(ctx context.Context, v *election.View, act election.Clone) error
	// ArchiveLeft brings what a former primary has not archived to the archive. The result is to be called when it is certain that the data go.
	ArchiveLeft(ctx context.Context, v *election.View) (tell func())
	// CanArchive says why the running primary could not leave its WAL to another cluster by the archive, or not follow that one by it.
	CanArchive(ctx context.Context) error
	// ArchiveAll brings what is left of a primary that has shut down to the archive. last: the segment of the shutdown checkpoint too, and
	// the server is a standby from then on.
	ArchiveAll(ctx context.Context, last bool) error
	// Rewind and Clone replace the data. The server is down, and all conditions but those of the source were looked at a moment ago.
	Rewind(ctx context.Context, v *election.View, act election.Rewind) error
	Clone(ctx context.Context, v *election.View, act election.Clone) error
	// Init makes the data of a new cluster, which is unfinished until Finish. Populate makes its roles; the server runs for itself alone.
	// CopyRemote makes those of a standby cluster, unfinished as well.
	Init(ctx context.Context) error
	CopyRemote(ctx context.Context, from election.Source) error
	Populate(ctx context.Context) error
	Finish() error
	// NewCluster is what a new cluster is published with.
	NewCluster() (NewCluster, error)
	// CanInit says why no cluster could be made here.
	CanInit(ctx context.Context) error
}

// NewCluster is what a new cluster is published with.
type NewCluster struct {
	SystemID string
	Timeline election.Timeline // a restored one has left the first behind
	Config   []byte
	// ConfigRevision is that of the configuration which the store has already; zero: it has none.
	ConfigRevision int64
}

// Control is what pg_control says.
type Control struct {
	ShutDown   bool // cleanly, as a primary
	Checkpoint election.LSN
	Timeline   election.Timeline
}

// Comparison is how the local history stands to another one.
type Comparison struct {
	Verdict   election.Divergence
	Why       string
	LostBytes uint64
	// NoCommits: no transaction that was committed is in what would be lost.
	NoCommits bool
	// Lacks is how much of the log here a standby does not have yet that can be followed.
	Lacks uint64
}
