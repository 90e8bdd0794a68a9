/*
 * pgha.so keeps a cancel request from ending a commit's wait for a synchronous standby. PostgreSQL would report success
 * for such a commit, although no standby has it.
 *
 * The wait ends when QueryCancelPending is set, which on a primary only the handler of SIGINT does. Cancel requests,
 * pg_cancel_backend() and statement_timeout all send that signal. The module withholds it from the handler between the
 * last user code of a transaction and its end.
 *
 * One file serves all versions of PostgreSQL, so it includes none of their headers and reads none of their structures
 * (docs/development/decisions/0014-commit-module.md).
 */
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The declarations below were compared with the sources of these versions. In any other, the module does nothing. */
#define OLDEST_MAJOR 14
#ifndef NEWEST_MAJOR
#define NEWEST_MAJOR 19
#endif

/* The symbols are weak, so that a version without one of them can still load the module. */
#define SERVER extern __attribute__((weak))

enum { XACT_EVENT_COMMIT = 0, XACT_EVENT_ABORT = 2, XACT_EVENT_PREPARE = 4 };
enum { XACT_EVENT_PRE_COMMIT = 5, XACT_EVENT_PRE_PREPARE = 7 };
enum { PROCESS_UTILITY_TOPLEVEL = 0 };

typedef void utility_function(void *statement, const char *text, bool read_only_tree, int context, void *parameters,
                              void *environment, void *destination, void *completion);

SERVER volatile sig_atomic_t QueryCancelPending;
SERVER void *ActivePortal;
SERVER utility_function *ProcessUtility_hook;
SERVER utility_function standard_ProcessUtility;
SERVER void RegisterXactCallback(void (*callback)(int event, void *argument), void *argument);
SERVER bool IsSubTransaction(void);
SERVER int CreateCommandTag(void *statement);
SERVER const char *GetCommandTagName(int tag);
SERVER const char *GetConfigOption(const char *name, bool missing_ok, bool restrict_privileged);
SERVER void *load_external_function(const char *file, const char *function, bool must_exist, void **handle);

static volatile sig_atomic_t committing;
static volatile sig_atomic_t cancel_withheld;
static struct sigaction server_action;
static utility_function *next_utility;

static void handle_cancel(int number, siginfo_t *info, void *context)
{
    if (committing)
        cancel_withheld = true;
    else if (server_action.sa_flags & SA_SIGINFO)
        server_action.sa_sigaction(number, info, context);
    else if (server_action.sa_handler != SIG_IGN && server_action.sa_handler != SIG_DFL)
        server_action.sa_handler(number);
}

/* The handler is installed at the first commit, because the module may be loaded before the server installs its own. */
static void install_handler(void)
{
    static bool installed;

    if (installed || sigaction(SIGINT, NULL, &server_action) != 0)
        return;
    struct sigaction action = server_action;
    action.sa_sigaction = handle_cancel;
    action.sa_flags |= SA_SIGINFO;
    installed = sigaction(SIGINT, &action, NULL) == 0;
}

static void begin_commit(void)
{
    install_handler();
    committing = true;
    /* A request that has arrived since the last check for interrupts would end the wait at once. */
    if (QueryCancelPending) {
        QueryCancelPending = false;
        cancel_withheld = true;
    }
}

/*
 * If the statement continues after the commit, as a procedure does, it is canceled now. Otherwise the request came too
 * late, and is dropped: it could only add an error to a commit that has succeeded.
 */
static void end_commit(void)
{
    committing = false;
    if (cancel_withheld) {
        cancel_withheld = false;
        if (ActivePortal != NULL)
            raise(SIGINT);
    }
}

static void on_transaction(int event, void *argument)
{
    (void) argument;
    switch (event) {
    case XACT_EVENT_PRE_COMMIT: /* deferred triggers have run */
    case XACT_EVENT_PRE_PREPARE:
        begin_commit();
        break;
    case XACT_EVENT_COMMIT:
    case XACT_EVENT_PREPARE:
    case XACT_EVENT_ABORT:
        end_commit();
        break;
    }
}

/*
 * COMMIT PREPARED and ROLLBACK PREPARED wait without a transaction event. The transaction in which they run ends with
 * them, and calls end_commit. In a subtransaction they fail, and no such event follows.
 */
static void on_utility(void *statement, const char *text, bool read_only_tree, int context, void *parameters,
                       void *environment, void *destination, void *completion)
{
    if (context == PROCESS_UTILITY_TOPLEVEL && !IsSubTransaction()) {
        const char *command = GetCommandTagName(CreateCommandTag(statement));

        if (strcmp(command, "COMMIT PREPARED") == 0 || strcmp(command, "ROLLBACK PREPARED") == 0)
            begin_commit();
    }
    next_utility(statement, text, read_only_tree, context, parameters, environment, destination, completion);
}

/* supported_major returns the server's major version, or 0 if the module does not support the server. */
static int supported_major(void)
{
    if (!(&QueryCancelPending && &ActivePortal && &ProcessUtility_hook && standard_ProcessUtility &&
          RegisterXactCallback && IsSubTransaction && CreateCommandTag && GetCommandTagName && GetConfigOption))
        return 0;

    int version = 0;
    for (const char *digit = GetConfigOption("server_version_num", false, false); *digit; digit++)
        version = version * 10 + (*digit - '0');
    int major = version / 10000;
    return major >= OLDEST_MAJOR && major <= NEWEST_MAJOR ? major : 0;
}

/* Pg_magic_func returns the block with which PostgreSQL verifies that a module matches its build. */
const void *Pg_magic_func(void)
{
    static struct magic {
        int length, version, function_arguments, index_keys, name_length, float8_by_value;
        char vendor[32];            /* since version 15 */
        const char *name, *release; /* since version 18 */
    } magic = {0, 0, 100, 32, 64, true, "PostgreSQL", "pgha", NULL};
    int major = supported_major();

    if (major == 0) {
        /* A copied configuration must not prevent logins. The module stays inactive, so any valid block will do. */
        const void *(*borrowed)(void) = load_external_function("$libdir/plpgsql", "Pg_magic_func", true, NULL);
        return borrowed();
    }
    magic.version = major * 100;
    magic.length = major < 15 ? offsetof(struct magic, vendor) : major < 18 ? offsetof(struct magic, name) : sizeof magic;
    return &magic;
}

void _PG_init(void)
{
    bool supported = supported_major() != 0;

    /* The agent tests the module in a temporary postmaster, which has nothing to do once it has accepted the file. */
    if (getenv("PGHA_MODULE_CHECK") != NULL)
        _exit(supported ? 0 : 3);
    if (!supported)
        return;
    RegisterXactCallback(on_transaction, NULL);
    next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
    ProcessUtility_hook = on_utility;
}
