// Waits until FILE holds a program, sets its variables, and replaces itself with a command.
//
//   launcher wait FILE TERMINATION_LOG   the command in FILE
//   launcher exec FILE COMMAND...        this command, not expanded
//
// kube/podbuilding/launcher.py describes FILE. Its CONFIGMAP needs a new name whenever this program changes.

#include "linux.h"

enum {
    MAX_FILE_BYTES = 256 << 10,  // Kubernetes limits a Pod's annotations to this total size.
    MAX_TEXT_BYTES = 6 << 20,    // execve accepts at most this many bytes of arguments and variables.
    MAX_STRINGS = MAX_TEXT_BYTES / sizeof(char *) + MAX_FILE_BYTES,
    POLL_MILLISECONDS = 250,     // Poll rarely, because a wake-up costs up to 0.1 ms of CPU in a virtual machine.
};
enum { USAGE = 2, NOT_EXECUTABLE = 126, NOT_FOUND = 127, START_ERROR = 128, EXEC_ERROR = 255 };

// The static buffers use no physical memory until the Sandbox's command is read into them.
static char file[MAX_FILE_BYTES], text[MAX_TEXT_BYTES], *arguments[MAX_FILE_BYTES], *variables[MAX_STRINGS];
static char *text_end = text;
static const char *termination_log = "";

static long length(const char *string) {
    long count = 0;
    while (string[count]) count++;
    return count;
}

// Returns a pointer to the first `wanted` character in a string, or to the string's end.
static const char *find(const char *string, char wanted) {
    while (*string && *string != wanted) string++;
    return string;
}

static int begins_with(const char *string, const char *prefix, long count) {
    while (count && *string == *prefix) string++, prefix++, count--;
    return !count;
}

static char *copy(char *to, const char *from, long count) {
    while (count--) *to++ = *from++;
    return to;
}

[[noreturn]] static void quit(int code) {
    for (;;) SYSCALL(exit_group, code, 0, 0, 0);
}

// Reports an error and exits. If a termination log is set, the exit code is 128, as for a container that cannot start.
[[noreturn]] static void fail(int code, const char **parts) {
    long log = SYSCALL(openat, AT_FDCWD, termination_log, O_WRONLY | O_TRUNC, 0);
    for (; *parts; parts++) SYSCALL(write, log < 0 ? STDERR : log, *parts, length(*parts), 0);
    if (log < 0) SYSCALL(write, STDERR, "\n", 1, 0);
    quit(*termination_log ? START_ERROR : code);
}
#define FAIL(code, ...) fail(code, (const char *[]){__VA_ARGS__, nullptr})

static const char *error_text(long result) {
    switch (-result) {
    case EPERM: return "operation not permitted";
    case ENOENT: return "no such file or directory";
    case E2BIG: return "argument list too long";
    case ENOEXEC: return "exec format error";
    case EACCES: return "permission denied";
    case ENOTDIR: return "not a directory";
    case EISDIR: return "is a directory";
    case ENAMETOOLONG: return "file name too long";
    default: return "cannot be executed";
    }
}

static const char *value_of(char **environment, const char *name, long count) {
    for (; *environment; environment++)
        if (begins_with(*environment, name, count) && (*environment)[count] == '=') return *environment + count + 1;
    return nullptr;
}

static void append(const char *from, long count) {
    if (count > text + sizeof text - text_end) FAIL(NOT_EXECUTABLE, "exec: ", error_text(-E2BIG));
    text_end = copy(text_end, from, count);
}

static void require(int is_valid) {
    if (!is_valid) FAIL(NOT_EXECUTABLE, "launcher: the Pod's annotation sandberth.dev/program is invalid");
}

static char *expanded(const char *at, const char *end, char **inherited) {
    char *result = text_end;
    while (at < end) {
        const char *first = at++, *value = nullptr;
        if (*first == '$') {
            require(at < end && (*at == '$' || *at == '('));
            if (*at == '(') {
                while (*at != ')') require(++at < end);
                value = value_of(inherited, first + 2, at - first - 2);
            } else {
                value = "$";
            }
            at++;
        }
        append(value ? value : first, value ? length(value) : at - first);
    }
    append("", 1);
    return result;
}

// Parses the program file into `arguments` and `variables`. Returns 0 if the file is not complete yet.
static int parse(const char *at, const char *end, char **inherited) {
    char **argument = arguments, **variable = variables;
    for (const char *byte = at; byte < end; byte++) require(*byte);
    text_end = text;
    while (at < end && *at != '.') {
        char kind = *at++;
        long count = 0;
        require(kind == 'A' || kind == 'E');
        for (; at < end && *at != ':'; at++) {
            require(*at >= '0' && *at <= '9' && count < MAX_FILE_BYTES);
            count = count * 10 + *at - '0';
        }
        if (count >= end - at) return 0;
        *(kind == 'A' ? argument++ : variable++) = expanded(at + 1, at + 1 + count, inherited);
        at += 1 + count;
    }
    if (at == end) return 0;
    require(at + 1 == end && argument > arguments);
    *argument = *variable = nullptr;

    // Append the inherited variables after the list's null terminator, so that lookups see only the new variables.
    char **kept = variable;
    for (; *inherited; inherited++)
        if (!value_of(variables, *inherited, find(*inherited, '=') - *inherited)) *++kept = *inherited;
    *variable = *kept;
    *kept = nullptr;
    return 1;
}

static int read_program(const char *path, char **inherited) {
    long size = 0, count, descriptor = SYSCALL(openat, AT_FDCWD, path, O_RDONLY, 0);
    if (descriptor < 0) return 0;
    while ((count = SYSCALL(read, descriptor, file + size, sizeof file - size, 0)) > 0) size += count;
    SYSCALL(close, descriptor, 0, 0, 0);
    return parse(file, file + size, inherited);
}

static long open_directory_of(const char *path) {
    char directory[PATH_MAX];
    long count = length(path);
    while (count && path[count - 1] != '/') count--;
    if (count + 2 > PATH_MAX) return -ENAMETOOLONG;
    copy(copy(directory, path, count), ".", 2);
    return SYSCALL(openat, AT_FDCWD, directory, O_RDONLY, 0);
}

// dnotify reports a change at once. Where it does not, as in gVisor and Kata, the poll finds it. inotify has 128
// instances for each user of a node by default, so waiting Pods that run as root would take those of the kubelet.
static void wait_for_program(const char *path, char **inherited) {
    // PID 1 receives a signal only if it handles or blocks it, and an image may name any stop signal.
    unsigned long original, awaited = ~(1UL << (SIGCHLD - 1) | 1UL << (SIGCONT - 1) | 1UL << (SIGWINCH - 1));
    struct timespec interval = {0, POLL_MILLISECONDS * 1000000L};
    SYSCALL(rt_sigprocmask, SIG_BLOCK, &awaited, &original, sizeof awaited);
    long directory = open_directory_of(path);
    int can_notify = SYSCALL(fcntl, directory, F_SETSIG, SIGURG, 0) == 0;  // Unlike SIGIO, a late SIGURG is harmless.
    for (long signal = SIGURG;; signal = SYSCALL(rt_sigtimedwait, &awaited, 0, &interval, sizeof awaited)) {
        if (signal > 0 && signal != SIGURG) quit(128 + signal);
        if (signal > 0 && can_notify) SYSCALL(fcntl, directory, F_NOTIFY, DN_CREATE | DN_MODIFY, 0);
        if (read_program(path, inherited)) break;
    }
    SYSCALL(close, directory, 0, 0, 0);
    SYSCALL(rt_sigprocmask, SIG_SETMASK, &original, 0, sizeof original);
}

static long check_executable(const char *path) {
    struct stat status;
    long error = SYSCALL(newfstatat, AT_FDCWD, path, &status, 0);
    if (error) return error;
    return (status.mode & S_IFMT) == S_IFDIR ? -EISDIR : SYSCALL(faccessat, AT_FDCWD, path, X_OK, 0);
}

// Finds a command like runc. Unlike execvp, it has no default PATH and rejects a match in a relative directory.
static const char *executable(const char *name) {
    static char path[PATH_MAX];
    if (*find(name, '/')) {
        long error = check_executable(name);
        if (error == -ENOENT) FAIL(NOT_FOUND, "exec: \"", name, "\": stat ", name, ": ", error_text(error));
        if (error) FAIL(NOT_EXECUTABLE, "exec: \"", name, "\": ", error_text(error));
        return name;
    }
    for (const char *end, *at = value_of(variables, "PATH", 4); at; at = *end ? end + 1 : nullptr) {
        end = find(at, ':');
        if (end - at + length(name) + 2 > PATH_MAX) continue;
        copy(copy(copy(path, at, end - at), "/", end > at), name, length(name) + 1);
        if (check_executable(path)) continue;
        if (*path == '/') return path;
        FAIL(NOT_EXECUTABLE, "exec: \"", name, "\": cannot run executable found relative to current directory");
    }
    FAIL(NOT_FOUND, "exec: \"", name, "\": executable file not found in $PATH");
}

// The kernel's stack holds the number of arguments, the arguments, a null pointer and the variables.
[[gnu::used, noreturn]] void start(long *stack) {
    long count = *stack;
    char **given = (char **)stack + 1, **command = arguments;
    if (count == 4 && begins_with(given[1], "wait", sizeof "wait")) termination_log = given[3];
    else if (count >= 4 && begins_with(given[1], "exec", sizeof "exec")) command = given + 3;
    else FAIL(USAGE, "usage: launcher wait FILE TERMINATION_LOG | launcher exec FILE COMMAND...");

    wait_for_program(given[2], given + count + 1);
    const char *path = executable(*command);
    long error = SYSCALL(execve, path, command, variables, 0);
    termination_log = "";  // Like runc, write an execve error to the container's log.
    FAIL(EXEC_ERROR, "exec ", path, ": ", error_text(error));
}
