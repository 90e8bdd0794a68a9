package repo

import (
	"fmt"
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/scaled"
)

const timeoutsPage = "docs/reference/timeouts.md"

// wait describes a row of timeoutsPage.
type wait struct {
	row      string // prefix of the row
	limits   string // constants of a minute or more that the row documents
	programs string // external programs that the row covers
	test     string // test that exercises the wait; required if it can exceed a minute
}

func waits() []wait {
	const hung, stalled = "TestTimeouts_HungPrograms", "TestTimeouts_StalledReplayAndArchiver"
	return []wait{
		{row: "etcd request"},
		{row: "Name server"},
		{row: "etcd at agent shutdown"},
		{row: "Writing the agent's log"},
		{row: "Checks of `pghactl doctor`"},
		{row: "Checks of the hosts", programs: "systemctl"},
		{row: "Sending a notification"},
		{row: "Checkpoint before", limits: "member.FastTimeout", test: hung},
		{row: "Candidate catching up", limits: "election.catchUpTimeout", test: "TestCatchUp_FollowsLag"},
		{row: "Start of a restart", limits: "restapi.ReinitializeTimeout", test: "TestRunCommand_EndsWithoutStart"},
		{row: "Start of a switchover"},
		{row: "`pghactl restart`", limits: "agent.defaultRestartTimeout", test: hung},
		{row: "Pausing the poolers"},
		{row: "Paused poolers"},
		{row: "Step of a rolling", limits: "rolling.autoTimeout", test: "TestRolling_OrdersLimits"},
		{row: "Prewarming", limits: "plannedstop.prewarmTimeout", test: "TestPrewarm_CandidateHasThePrimarysPages"},
		{row: "Clean shutdown", limits: "daemon.defaultStopTimeout", test: "TestTimeouts_SlowShutdownCheckpoint"},
		{row: "Candidate receiving", limits: "peer.catchUpTotalTimeout", test: "TestCaughtUp_FollowsProgress"},
		{row: "`pghactl switchover`", test: "TestTimeouts_SlowShutdownCheckpoint"},
		{row: "`pghactl drill`", test: "TestDrill_MeasuresFaultsAndRefuses"},
		{row: "Step of `pgha-agent rotate", limits: "tokenrotation.RequestTimeout", test: "TestRetry_EndsWithLastError"},
		{row: "Action in the web UI", limits: "ui.progressTimeout ui.reinitTimeout", test: "TestUI_OperatorSession"},
		{row: "`systemctl stop`", test: "TestExtendStopTimeout_OnlyWhileAdvancing"},
		{row: "Stopping a pod", test: "TestGracePeriod_CoversCleanShutdown"},
		{row: "DNS lookup"},
		{row: "Exit of PostgreSQL"},
		{row: "Archiver at", limits: "server.archiveTimeout postgres.archiveTimeout", programs: "archive_command", test: stalled},
		{row: "Archiver when", test: "TestArchiverWatch_FollowsProgressOnlyWhenAgentStops"},
		{row: "`pghactl backup drop-wal`", limits: "backlog.DropTimeout", test: "TestBackup_DropWALRevivesFullPrimary"},
		{row: "External WAL receivers"},
		{row: "WAL position of an absent", test: "TestLostWAL_LateCopyIsKept"},
		{row: "Crash recovery of a primary", test: "TestDecide"},
		{row: "Crash recovery of a standby", test: "TestRecoveryActivity_NamesCurrentSegment"},
		{row: "Repeated crashes", test: "TestHealth_CrashLoopMovesLeadershipOnce"},
		{row: "Stalled primary", limits: "postgres.stallProbeTimeout", test: "TestStall_HungServerIsReplaced"},
		{row: "Check of the primary's port"},
		{row: "Test session"},
		{row: "Search for the setting"},
		{row: "Cascading standby"},
		{row: "Reading the end of WAL", limits: "member.walEndTimeout", test: "TestWALEnd_MatchesEndOfCrashRecovery"},
		{row: "Votes of a quorum failover", test: "TestQuorumFailover_WaitsForReplay"},
		{row: "Promotion", limits: "server.promoteTimeout", test: stalled},
		{row: "`initdb`", limits: "postgres.initTimeout", programs: "initdb", test: hung},
		{row: "`pg_basebackup`", limits: "postgres.backupStallTimeout postgres.transferStallTimeout", programs: "pg_basebackup", test: hung},
		{row: "Page check", limits: "server.leaderCheckTimeout", test: "TestDamage_UnknownDamageKeepsSoundCopies"},
		{row: "`pg_rewind`", limits: "postgres.rewindStallTimeout", programs: "pg_rewind", test: "TestIdleTimeout_SparesSilentProgramThatWrites"},
		{row: "First checkpoint", limits: "election.checkpointTimeout member.checkpointTimeout", test: "TestRejoin_RewindRetriedOnlyWhenUseful"},
		{row: "Timeline comparison"},
		{row: "`--version`", programs: "postgres --version"},
		{row: "`pg_controldata`"},
		{row: "Connection attempt", limits: "server.receiverConnectTimeout"},
		{row: "Standby that does not stream", limits: "election.StreamFailureTimeout", test: "TestDecide"},
		{row: "Unresponsive replication"},
		{row: "Synchronous standby", test: "TestWriteProblems_ConsistentUnderConcurrentCommits"},
		{row: "Verifying a change", test: "TestSetSync_SlowLogins"},
		{row: "Copying a logical slot"},
		{row: "Creating a logical slot", limits: "member.logicalSlotTimeout"},
		{row: "Releasing retained WAL", limits: "member.releaseSlotsTimeout", test: "TestRetention_WALOfFailedMemberIsReleased"},
		{row: "Dropping an unused slot", test: "TestReportUpdate_FailureIsProblem"},
		{row: "Progress of a backup", limits: "backup.archiveStallTimeout backup.copyStallTimeout", test: "TestStallWatch_WaitsWhileAnythingAdvances"},
		{row: "Backup, restore", programs: "pgbackrest wal-g", test: "TestBackup_OneLineConfiguration"},
		{row: "Check of a standby", limits: "majorupgrade.checkTimeout", test: "TestMajorUpgrade_RefusesReturnsAndSucceeds"},
		{row: "`pg_upgrade`", programs: "pg_upgrade vacuumdb", test: "TestMajorUpgrade_SingleMemberCanceledThenDeclared"},
		{row: "Rehearsal of a major", test: "TestMajorUpgrade_AgentKilledAtEveryStep"},
		{row: "Pause of the poolers for a major", test: "TestResumer_EndsEveryPause"},
		{row: "Revert of an upgrade", limits: "majorupgrade.revertTimeout", test: "TestRevert_TimeoutWithdrawsRequest"},
		{row: "Counting the commits that a revert", programs: "pg_controldata"},
		{row: "Replay on a standby of the old", test: "TestMajorUpgrade_ReuseClonesOnDoubt"},
		{row: "One query for reusing", limits: "reuse.queryTimeout"},
		{row: "Resuming the poolers after", limits: "majorupgrade.resumeTimeout"},
		{row: "Planning a restore", limits: "restore.planTimeout", test: "TestPlanner_HungRepositoryTimesOut"},
		{row: "Start of a restore", limits: "restore.startTimeout", test: "TestDeclared_RequestExpiresUnlessRestoreHasBegun"},
		{row: "`pghactl restore accept`", limits: "restore.acceptTimeout", test: "TestWaitAccepted_WithdrawsAfterTimeout"},
		{row: "Waiting for a lock of pgBackRest", test: "TestPgBackRest_WaitsForLock"},
		{row: "Standby that takes a backup"},
		{row: "Connecting to the backup worker"},
		{
			row: "Listing a backup repository", limits: "backup.repositoryTimeout repo.listStallTimeout",
			test: "TestBackup_OneLineConfiguration",
		},
		{row: "Logical dump", limits: "dump.stallTimeout", programs: "pgha-dump", test: "TestDump_StallEndsTheDump"},
		{row: "Checking the owner", limits: "ownership.inspectTimeout", test: "TestBackup_DisasterRecovery"},
		{row: "Checking that a repository is unused", test: "TestBackup_TakeOver"},
		{row: "Selecting a backup", test: "TestBackup_ReplicaFromBackup"},
		{row: "Recovery in a private", limits: "source.fetchTimeout", test: "TestBackup_DisasterRecovery"},
		{row: "Probe of a test restore", limits: "verify.probeTimeout", test: "TestBackup_VerifyFindsDamage"},
		{row: "Applying a declaration", limits: "declaration.ApplyTimeout", test: "TestDeclaration_FailoverAndRotation"},
		{row: "`before_stop`, `pre_promote`", programs: "before_stop pre_promote", test: hung},
		{row: "Callbacks", limits: "callback.callbackTimeout", programs: "callback", test: hung},
		{row: "`post_bootstrap`", programs: "post_bootstrap", test: hung},
		{row: "`archive_command`", test: "TestWriteProblems_DetectsBlockedAndReadOnlyPrimary"},
		{row: "`archive_cleanup_command`"},
		{row: "`recovery_end_command`", test: "TestInterruptCommand_PromotionDoesNotWaitForArchive"},
		{row: "Standby cluster", limits: "server.stallTimeout", test: "TestBackup_StandbyClusterSharesRepository"},
		{row: "`restore_command`", limits: "postgres.archiveMissingTimeout", programs: "restore_command", test: "TestStalled_ReportsSlowRestoreCommand"},
	}
}

// Every long wait and every external program of the agent must be documented, and must have a test.
func TestDocs_ListEveryTimeout(t *testing.T) {
	var rows []string
	for line := range strings.Lines(string(read(t, timeoutsPage))) {
		if strings.HasPrefix(line, "| ") && !strings.HasPrefix(line, "| Wait |") {
			rows = append(rows, strings.TrimSpace(line))
		}
	}
	tests := testNames(t)
	limits, started := longTimeouts(t), startedPrograms(t)
	for _, w := range waits() {
		i := slices.IndexFunc(rows, func(row string) bool { return strings.HasPrefix(row, "| "+w.row) })
		if i < 0 {
			t.Errorf("%s has no row %q", timeoutsPage, w.row)
			continue
		}
		row := rows[i]
		rows = slices.Delete(rows, i, i+1)
		for name := range strings.FieldsSeq(w.limits) {
			text := fmt.Sprintf("%d min", limits[name]/time.Minute)
			if limits[name]%time.Minute != 0 {
				text = fmt.Sprintf("%d s", limits[name]/time.Second)
			}
			if limits[name] == 0 || !strings.Contains(row, text) {
				t.Errorf("%s is %s, but its row does not contain %q: %s", name, limits[name], text, row)
			}
			delete(limits, name)
		}
		for name := range strings.FieldsSeq(w.programs) {
			if !started[name] {
				t.Errorf("the agent no longer runs %s: %s", name, row)
			}
			delete(started, name)
		}
		if limit := strings.Split(row, "|")[2]; w.test == "" && exceedsMinute(limit) || w.test != "" && !tests[w.test] {
			t.Errorf("the test %q for this row does not exist: %s", w.test, row)
		}
	}
	for _, row := range rows {
		t.Errorf("waits() does not list this row: %s", row)
	}
	for name, d := range limits {
		if !limitsClients(name) {
			t.Errorf("%s (%s) needs a row in %s, a test, and an entry in waits()", name, d, timeoutsPage)
		}
	}
	for name := range started {
		t.Errorf("the program %s needs a row in %s and an entry in waits()", name, timeoutsPage)
	}
}

// exceedsMinute reports whether a documented limit allows more than one minute.
func exceedsMinute(limit string) bool {
	for _, m := range regexp.MustCompile(`(\d+) min`).FindAllStringSubmatch(limit, -1) {
		if m[1] != "1" {
			return true
		}
	}
	return strings.Contains(strings.ToLower(limit), "no limit")
}

func testNames(t *testing.T) map[string]bool {
	names := map[string]bool{}
	for _, file := range files(t, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(read(t, file), -1) {
			names[string(m[1])] = true
		}
	}
	return names
}

// isAgent reports whether a file belongs to the running agent, as opposed to test helpers, interactive commands and
// the limits on REST clients and features.
func isAgent(path string) bool {
	return isCode(path) && strings.HasPrefix(path, "internal/") &&
		!regexp.MustCompile(`/(pgtest|dcstest|etcdtest|dumptest|dump/worker|kube|setup|ctlcmd|consensus)/|_quick\.go$|`+
			`/kubernetes\.go$|/(feature|admin)/\w+\.go$`).MatchString(path)
}

// limitsClients reports whether a timeout limits the clients of the REST API, not a wait of the agent.
func limitsClients(name string) bool {
	return name == "restapi.idleTimeout" || name == "restapi.operationTimeout"
}

// longTimeouts returns the constants of a minute or more whose names end in Timeout.
func longTimeouts(t *testing.T) map[string]time.Duration {
	bound := regexp.MustCompile(`(Time|Timeout)$`)
	found := map[string]time.Duration{}
	for _, file := range files(t, isAgent) {
		_, f := parse(t, file)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.ValueSpec:
				if len(n.Values) == 1 && bound.MatchString(n.Names[0].Name) && duration(n.Values[0]) >= time.Minute {
					found[path.Base(path.Dir(file))+"."+n.Names[0].Name] = duration(n.Values[0])
				}
			case *ast.CallExpr:
				for _, arg := range n.Args {
					if name := called(n); duration(arg) >= time.Minute && slices.Contains([]string{"WithTimeout", "Uninterruptible", "Once", "once", "inspect"}, name) {
						t.Errorf("%s: a timeout of %s needs a named constant", file, duration(arg))
					}
				}
			}
			return true
		})
	}
	return found
}

// duration evaluates an expression such as 10 * scaled.Minute. It returns zero for other expressions.
func duration(e ast.Expr) time.Duration {
	units := map[string]time.Duration{"Second": time.Second, "Minute": scaled.Minute, "Hour": time.Hour}
	switch e := e.(type) {
	case *ast.SelectorExpr:
		return units[e.Sel.Name]
	case *ast.Ident:
		return units[e.Name]
	case *ast.BasicLit:
		n, _ := strconv.Atoi(e.Value)
		return time.Duration(n)
	case *ast.BinaryExpr:
		if e.Op == token.MUL {
			return duration(e.X) * duration(e.Y)
		}
	}
	return 0
}

func called(c *ast.CallExpr) string {
	if sel, ok := c.Fun.(*ast.SelectorExpr); ok {
		return sel.Sel.Name
	}
	return ""
}

// startedPrograms returns the programs that the agent runs and waits for, by the names used in its messages.
func startedPrograms(t *testing.T) map[string]bool {
	found := map[string]bool{}
	note := func(e ast.Expr, otherwise string) {
		if lit, ok := e.(*ast.BasicLit); ok {
			otherwise, _ = strconv.Unquote(lit.Value)
		}
		found[otherwise] = true
	}
	for _, file := range files(t, isAgent) {
		_, f := parse(t, file)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CompositeLit:
				if sel, ok := n.Type.(*ast.SelectorExpr); ok && fmt.Sprint(sel.X) == "proc" && sel.Sel.Name == "Cmd" {
					for _, e := range n.Elts {
						if kv, ok := e.(*ast.KeyValueExpr); ok && fmt.Sprint(kv.Key) == "Name" {
							note(kv.Value, "--version")
						}
					}
				}
			case *ast.CallExpr:
				switch called(n) {
				case "RunCommand", "awaitScript":
					note(n.Args[1], "callback")
				case "Command", "CommandContext":
					if !slices.Contains(starters(), file) {
						t.Errorf("%s starts a program directly; use proc.Runner.Run, which terminates it when its caller is canceled", file)
					}
				}
			}
			return true
		})
	}
	return found
}

// starters returns the files that may start a program directly. The first two wait with a timeout, and the others start
// processes that must outlive the agent.
func starters() []string {
	return []string{
		"internal/postgres/proc/run.go", "internal/postgres/proc/search.go", "internal/fencer/launch.go", "internal/command/agentcmd/etcd.go",
		"internal/agent/standin/supervisor.go", "internal/feature/pooler/resumer.go", "internal/feature/pooler/supervisor.go",
		"internal/command/agentcmd/proxy.go", // supervises HAProxy, outside the agent
	}
}
