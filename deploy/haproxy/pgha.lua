-- Closes the sessions of servers that have lost their role, in the backends "primary" and "replicas". It also forwards
-- cancel requests to the replicas.
--
-- The health checks alone decide where new connections go. A failed check is not enough to close sessions, because the
-- host may only be busy or paused. The sessions of a primary that is not up are closed:
--
--   * as soon as another server has passed the primary's check;
--   * after the failover timeout, if its agent rejects the check, which means that its lease is over;
--   * after the ttl, if its host is unreachable.
--
-- A primary whose agent is late or down keeps its sessions, because PostgreSQL is fenced if that lasts.
--
-- The sessions of a replica that is not up are closed:
--
--   * after the failover timeout, if the primary and another replica pass their checks, unless its agent is only late;
--   * otherwise after the ttl.
--
-- The status 404 is not a rejection. The server is draining, or holds the leader lease.

-- The cluster's ttl and pgha.failover_timeout, in seconds. The primary's agent reports them with its checks.
local ttl, failover_timeout = 30, 3
-- Milliseconds between two inspections: normally, and while a primary that is not up has sessions.
local idle_interval, busy_interval = 100, 10
-- Seconds between two reads of the timeouts while there are no sessions.
local timeouts_interval = 2
-- The address of servers that stand for no member.
local placeholder = "127.0.0.1:1"

-- When the timeouts were last reported.
local timeouts_at = 0
-- The start of each running timer, as of this inspection and the previous one, and the time of this inspection.
local timers, previous_timers, now = {}, {}, 0

-- elapsed returns the seconds for which every inspection has called it with this key.
local function elapsed(key)
    timers[key] = previous_timers[key] or now
    return now - timers[key]
end

-- failure returns the kind of a failed check, or nil if the server should keep its sessions.
local function failure(stats, result)
    local detail = stats.last_chk or ""
    if stats.check_code == 404 or result == "L7OKC" then
        return nil
    elseif result == "L7STS" or result == "L7RSP" then
        return "rejected"
    elseif result == "L7TOUT" or result == "L6TOUT" then
        return "late"
    elseif result == "L4TOUT" or detail:find("No route") or detail:find("unreachable") then
        return "unreachable"
    end
    return "refused"
end

-- read_timeouts takes the timeouts from the description of a passed check. It is empty while the next check is running.
local function read_timeouts(stats)
    local ttl_ms, failover_ms = (stats.last_chk or ""):match("ttl=(%d+) failover_timeout=(%d+)")
    if ttl_ms then
        ttl, failover_timeout, timeouts_at = ttl_ms / 1000, failover_ms / 1000, now
    end
end

-- members returns the servers of a backend by name. It omits the placeholders, because get_stats is expensive.
local function members(backend_name)
    local backend, servers = core.backends[backend_name], {}
    for name, server in pairs(backend and backend.servers or {}) do
        if server:get_addr() ~= placeholder then
            servers[name] = server
        end
    end
    return servers
end

local function has_sessions(backend_name)
    local backend = core.backends[backend_name]
    return backend ~= nil and backend:get_stats().scur > 0
end

-- inspect returns the servers that have sessions but are not up, and whether any server has passed its check.
local function inspect(backend_name)
    local stranded, passed = {}, false
    for name, server in pairs(members(backend_name)) do
        local stats, id = server:get_stats(), backend_name .. "/" .. name
        -- HAProxy prefixes the last result with "* " while the next check is running.
        local result = (stats.check_status or ""):match("%w+$")
        if stats.status == "UP" and result == "L7OK" then
            passed = true
            read_timeouts(stats)
        end
        if (stats.status == "DOWN" or stats.status == "NOLB" or stats.status:find("^MAINT")) and stats.scur > 0 then
            -- The next check resets the status, which may have been 404.
            local unknown = result == "L7STS" and stats.check_code == 0
            stranded[id] = {server = server, failure = failure(stats, result), unknown = unknown}
        end
    end
    return stranded, passed
end

local function close(id, s, reason)
    core.Warning("closing the sessions of " .. id .. ": " .. reason)
    s.server:shut_sess()
end

-- close_after closes the sessions of a server once every inspection for that many seconds has called it.
local function close_after(seconds, id, s)
    if elapsed(id .. " " .. seconds) >= seconds and not s.unknown then
        close(id, s, "its health check keeps failing (" .. s.failure .. ")")
    end
end

-- sweep closes sessions, and reports whether it has to run again soon.
local function sweep()
    local time = core.now()
    timers, previous_timers, now = {}, timers, time.sec + time.usec / 1e6
    local has_readers = has_sessions("replicas")
    if not has_readers and math.abs(now - timeouts_at) < timeouts_interval and not has_sessions("primary") then
        return false
    end
    local primaries, has_primary = inspect("primary")
    local replicas, has_replica = {}, false
    if has_readers then
        replicas, has_replica = inspect("replicas")
    end
    for id, s in pairs(primaries) do
        if has_primary then
            close(id, s, "another server is the primary")
        elseif s.failure == "rejected" then
            close_after(failover_timeout, id, s)
        elseif s.failure == "unreachable" then
            close_after(ttl, id, s)
        end
    end
    for id, s in pairs(replicas) do
        if s.failure then
            close_after(ttl, id, s)
            if has_primary and has_replica and s.failure ~= "late" then
                close_after(failover_timeout, id, s)
            end
        end
    end
    return next(primaries) ~= nil
end

-- cancel forwards a CancelRequest to each replica that has sessions. Only the one with the matching key acts on it.
core.register_service("cancel", "tcp", function(client)
    local request = client:receive(4)
    local length = #request == 4 and string.unpack(">I4", request) or 0
    if length < 16 or length > 268 then -- the key has 4 to 256 bytes
        return
    end
    request = request .. client:receive(length - 4)
    for _, server in pairs(core.backends["replicas"].servers) do
        if server:get_stats().scur > 0 then
            local socket = core.tcp()
            socket:settimeout(1)
            if socket:connect((server:get_addr():gsub("[][]", ""))) and socket:send(request) then
                socket:receive("*a") -- the server closes the connection when it has signaled the session
            end
            socket:close()
        end
    end
end)

core.register_init(function()
    if not core.backends["primary"] then
        core.Alert("pgha.lua could not find the backend \"primary\"; a former primary's sessions will not be closed")
    end
end)

core.register_task(function()
    while true do
        core.msleep(sweep() and busy_interval or idle_interval)
    end
end)
