package member

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// Server is the local PostgreSQL server, including its configuration and data directory, as a Member uses it.
type Server interface {
	ServerFiles
	ServerRun
	ServerData
	ServerSync
	SetSlots(ctx context.Context, c pgstate.SlotChanges) error
	// Status returns the status that a leader publishes with its WAL position. History returns the timeline history.
	Status(v *election.View, optime pgstate.LSN) election.Status
	History(v *election.View) ([]election.TimelineRecord, error)
	// Config returns the dynamic configuration to restore when the store has lost it or holds an invalid one, and the
	// revision to replace. config is nil if there is none.
	Config() (config []byte, configRevision int64)
	// OwnConfig returns the dynamic configuration without standby_cluster.
	OwnConfig() ([]byte, error)
	// Observe observes the server and fills in s. If complete is not nil, it is called with the Facts locked just
	// before s is recorded, and may add to it.
	Observe(ctx context.Context, s *Observation) (complete func())
	// WALEnd returns the end of the WAL on disk, which is known to reach at least known.
	WALEnd(ctx context.Context, known pgstate.LSN) (pgstate.LSN, error)
	// Describe returns the value of the member key, with or without WAL positions. Nil means that nothing should be
	// published now.
	Describe(v *election.View, positions bool) []byte
	// Classify returns the class of a failure and the additional delay before the job is retried.
	Classify(err error) (election.FailureClass, time.Duration)
}

// ServerFiles manages the server's configuration.
type ServerFiles interface {
	// Configure writes the configuration files for a role and an upstream. They take effect at the next reload or
	// start.
	Configure(v *election.View, standby bool, up Upstream) (Changed, error)
	// StreamName returns the application_name for streaming from upstream, or "" for the member name.
	StreamName(upstream string) string
	// Applied is called when a changed dynamic configuration has reached the server.
	Applied(changed Changed)
	// KeepUpstream persists the configured upstream for the next agent process.
	KeepUpstream(up Upstream) error
	// SetSync applies a value of synchronous_standby_names and proves that it is in effect, as far as ctx allows.
	SetSync(ctx context.Context, setting pgstate.SyncSetting) (SyncProof, error)
	// LoadSync is a faster alternative to SetSync for a standby that is about to be promoted. done reports that the
	// checkpointer, which makes commits wait, has loaded the setting. ahead lists standbys that may have more WAL than
	// this member; their confirmations count only later.
	LoadSync(ctx context.Context, setting pgstate.SyncSetting, ahead []string) (done bool, err error)
	// Freeze persists that this member no longer follows the holder of a leader key, stops the WAL receiver and
	// restore_command, and proves that they have stopped. recorded reports that the record was written, even if the
	// proof failed.
	Freeze(ctx context.Context, rec Freezing) (f Frozen, recorded bool, err error)
	// Unfreeze removes the freeze record.
	Unfreeze() error
	// ReserveTimeline makes the next promotion use timeline next. It fails if next is not greater than current.
	ReserveTimeline(ctx context.Context, current, next pgstate.Timeline) error
}

// Changed describes the effect of writing the configuration files.
type Changed struct {
	Files bool
	// Settings lists the changed parameters. RestartNeeded is set if some of them require a restart.
	Settings      []string
	RestartNeeded bool
}

// SyncProof reports whether a value of synchronous_standby_names is proven to be in effect, and if not, why.
type SyncProof struct {
	Applied bool
	// Loaded is set when the checkpointer has loaded this value or an earlier one that is not empty.
	Loaded bool
	Why    string
}

// ServerRun holds the steps around starting and stopping the server, which the fencer itself performs.
type ServerRun interface {
	// RenewFencer replaces a fencer of an older build. The server must be down and about to be started.
	RenewFencer(ctx context.Context)
	// StartSpec completes a start request for the fencer. If local is true, the server accepts no remote connections.
	StartSpec(spec fencer.StartSpec, local bool) (fencer.StartSpec, error)
	// StartWithFallback calls start. If the server fails to start with its new configuration, it may call write with a
	// fallback configuration and start again.
	StartWithFallback(ctx context.Context, start, write func() error) error
	// Accepts reports whether the server accepts connections.
	Accepts(ctx context.Context) bool
	// Started records a successful start. StartFailure records a failed one and returns its cause.
	Started()
	StartFailure() error
	// ReplayFailure is like StartFailure for a standby that has exited after it accepted connections. It may return nil.
	ReplayFailure() error
	// BeforeStandby prepares the data directory of a stopped server for a start as a standby.
	BeforeStandby(ctx context.Context, v *election.View, up Upstream) error
	// BeforePromotion runs the pre_promote script and allows replication connections. AwaitPromotion waits for the end
	// of recovery.
	BeforePromotion(ctx context.Context) error
	AwaitPromotion(ctx context.Context) error
	// BeforeStop runs the before_stop script and ignores its result.
	BeforeStop(ctx context.Context)
	// Checkpoint runs a checkpoint, which shortens a following shutdown.
	Checkpoint(ctx context.Context) error
	// FlushedLSN returns the current end of the primary's flushed WAL.
	FlushedLSN(ctx context.Context) (pgstate.LSN, error)
	// StopCleanly requests a clean shutdown that waits only for standbys that are members, and in a handover only for
	// the candidate.
	StopCleanly(ctx context.Context) error
	// StopTimeout returns how long a clean shutdown may make no progress. StopLimit returns how long it may take in
	// total, or zero for no limit.
	StopTimeout() time.Duration
	StopLimit() time.Duration
	// WhileCheckpointing returns a context that ends when the server's checkpointer has made no progress for timeout,
	// or when abort, which is polled, returns true.
	WhileCheckpointing(
		ctx context.Context, timeout time.Duration, abort func() bool,
	) (context.Context, context.CancelFunc)
	// StopHangs reports that the current shutdown cannot complete.
	StopHangs() bool
	// Responds checks once more whether the server responds at all.
	Responds(ctx context.Context) bool
	// CanRestart returns an error if the running server would fail to start again.
	CanRestart(ctx context.Context, v *election.View) error
}

// ServerData manages the data directory.
type ServerData interface {
	Control() (Control, error)
	// ShutdownEnd returns the end of the shutdown checkpoint record.
	ShutdownEnd() (pgstate.LSN, error)
	// Compare compares the local timeline history with that of another member.
	Compare(ctx context.Context, v *election.View, with election.Member) (Comparison, error)
	// MayFollow returns an error if the running standby must not follow a new upstream, and the comparison if one was
	// made.
	MayFollow(ctx context.Context, v *election.View, act election.Follow) (Comparison, error)
	// CouldFollow returns an error if this server could not follow m once m is the leader.
	CouldFollow(ctx context.Context, v *election.View, m election.Member) error
	// CanRewind and CanClone check the preconditions before any data is modified.
	CanRewind(ctx context.Context, v *election.View, act election.Rewind) error
	CanClone(ctx context.Context, v *election.View, act election.Clone) error
	// SaveUnarchived saves the WAL of a stopped server that the archive and the leader may lack. After an error, the
	// data must not be overwritten.
	SaveUnarchived(ctx context.Context, v *election.View) error
	// CanArchive returns an error if the running primary could not pass its WAL to another cluster through the archive,
	// or follow that cluster from it.
	CanArchive(ctx context.Context) error
	// ArchiveAll archives the remaining WAL of a primary that has shut down. If last is true it includes the segment of
	// the shutdown checkpoint, and the server is a standby from then on.
	ArchiveAll(ctx context.Context, last bool) error
	// Rewind and Clone overwrite the data. The server must be down, and the caller has just checked all preconditions
	// except those of the source.
	Rewind(ctx context.Context, v *election.View, act election.Rewind) error
	Clone(ctx context.Context, v *election.View, act election.Clone) error
	// Init creates the data directory of a new cluster, and CopyRemote that of a standby cluster. Either is marked as
	// unfinished until Finish. Populate creates the roles while the server accepts only local connections.
	Init(ctx context.Context) error
	CopyRemote(ctx context.Context, from election.Source) error
	Populate(ctx context.Context) error
	Finish() error
	// NewCluster describes a new cluster for its publication in the store.
	NewCluster() (NewCluster, error)
	// CanInit returns an error if this member could not bootstrap a cluster.
	CanInit(ctx context.Context) error
}

// NewCluster describes a new cluster for its publication in the store.
type NewCluster struct {
	SystemID string
	Timeline pgstate.Timeline // greater than 1 for a cluster restored from a backup
	Config   []byte
	// ConfigRevision is the revision of the configuration that is already in the store, or zero.
	ConfigRevision int64
}

// Control holds the fields of pg_control that a Member uses.
type Control struct {
	ShutDown   bool // shut down cleanly as a primary
	Checkpoint pgstate.LSN
	Timeline   pgstate.Timeline
}

// Comparison is the result of comparing the local timeline history with another one.
type Comparison struct {
	Verdict   election.Divergence
	Why       string
	LostBytes uint64
	// MayLackCommits is set if local WAL has diverged or is damaged, unless it is known to contain no commit.
	MayLackCommits bool
	// Lacks is the number of bytes of local WAL that the other server, a standby that could be followed, has not
	// received yet.
	Lacks uint64
	// IncompleteAt is the position of the record for election.DivergenceIncomplete.
	IncompleteAt pgstate.LSN
}
