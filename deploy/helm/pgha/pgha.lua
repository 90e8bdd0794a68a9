-- Closes the sessions of servers that have lost their role, in the backends "primary" and "replicas".
--
-- The health checks alone decide where new connections go. A failed check is not enough to close sessions, because on a
-- busy host the check of a healthy primary can be late. Sessions are closed:
--
--   * on a primary that is not up, as soon as another server has passed the primary's check;
--   * on a server whose agent has rejected the check for one second;
--   * on a server whose host has been unreachable: for one second on a replica, and for ten on a primary;
--   * on a replica whose host is reachable, but whose agent has not responded for ten seconds.
--
-- The status 404 is not a rejection. The server is draining, is a promoted replica, or is a primary whose confirmation
-- of its leadership is late.

-- Seconds after which sessions are closed, by backend and kind of failure. A primary whose agent is late or down keeps
-- its sessions, because PostgreSQL is fenced if that lasts.
local grace = {
    primary = {rejected = 1, unreachable = 10},
    replicas = {rejected = 1, unreachable = 1, refused = 1, late = 10},
}
-- Milliseconds between two inspections: normally, and while a server that is not up has sessions.
local idle_interval, busy_interval = 100, 10

-- The time at which a server began to fail in a way with the current grace period, by "backend/server period".
local failing_since = {}

-- failure returns the kind of a failed check, or nil if the server should keep its sessions.
local function failure(stats, result)
    if stats.check_code == 404 then
        return nil
    elseif result == "L7STS" or result == "L7RSP" then
        return "rejected"
    elseif result == "L7TOUT" or result == "L6TOUT" then
        return "late"
    elseif result == "L4TOUT" or (stats.last_chk or ""):find("No route") or (stats.last_chk or ""):find("unreachable") then
        return "unreachable"
    end
    return "refused"
end

-- inspect returns the servers that have sessions but are not up, and whether any server has passed its check.
local function inspect(backend_name)
    local stranded, passed = {}, false
    for name, server in pairs(core.backends[backend_name].servers) do
        local stats, id = server:get_stats(), backend_name .. "/" .. name
        -- HAProxy prefixes the last result with "* " while the next check is running.
        local result = (stats.check_status or ""):match("%w+$")
        if stats.status == "UP" and result == "L7OK" then
            passed = true
        end
        if (stats.status == "DOWN" or stats.status == "NOLB" or stats.status:find("^MAINT")) and stats.scur > 0 then
            stranded[id] = {server = server, failure = failure(stats, result)}
        end
    end
    return stranded, passed
end

-- sweep closes sessions in one backend, and reports whether it has to be inspected again soon.
local function sweep(backend_name, previous, now)
    local is_primary = backend_name == "primary"
    local stranded, passed = inspect(backend_name)
    for id, s in pairs(stranded) do
        local reason, limit = nil, grace[backend_name][s.failure]
        if is_primary and passed then
            reason = "another server is the primary"
        elseif limit then
            local key = id .. " " .. limit
            failing_since[key] = previous[key] or now
            if now - failing_since[key] >= limit then
                reason = "its health check keeps failing (" .. s.failure .. ")"
            end
        end
        if reason then
            core.Warning("closing the sessions of " .. id .. ": " .. reason)
            s.server:shut_sess()
        end
    end
    return is_primary and next(stranded) ~= nil
end

local function sweep_all()
    local time, previous, busy = core.now(), failing_since, false
    failing_since = {}
    for _, name in ipairs({"primary", "replicas"}) do
        if core.backends[name] then
            busy = sweep(name, previous, time.sec + time.usec / 1e6) or busy
        end
    end
    return busy
end

core.register_init(function()
    if not core.backends["primary"] then
        core.Alert("pgha.lua could not find the backend \"primary\"; a former primary's sessions will not be closed")
    end
end)

core.register_task(function()
    while true do
        core.msleep(sweep_all() and busy_interval or idle_interval)
    end
end)
