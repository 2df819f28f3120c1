import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import org.apache.mesos.Log;
import org.apache.mesos.state.LevelDBState;
import org.apache.mesos.state.LogState;
import org.apache.mesos.state.State;
import org.apache.mesos.state.Variable;
import org.apache.mesos.state.ZooKeeperState;
import org.apache.mesos.v1.Protos;
import org.apache.mesos.v1.scheduler.Mesos;
import org.apache.mesos.v1.scheduler.Protos.Call;
import org.apache.mesos.v1.scheduler.Protos.Event;
import org.apache.mesos.v1.scheduler.Scheduler;
import org.apache.mesos.v1.scheduler.V0Mesos;
import org.apache.mesos.v1.scheduler.V1Mesos;

/** Uses the classes of the real Mesos jar. Arguments: a scenario, the master, the ZooKeeper address. */
public final class MesosClasses {
    private static final long TIMEOUT_S = 60;

    /** More than one ConfigMap holds. */
    private static final byte[] LARGE = new byte[(1 << 20) + 1];

    private static String master;
    private static String zookeeper;

    public static void main(String[] arguments) throws Exception {
        new Random(1).nextBytes(LARGE);
        master = arguments[1];
        zookeeper = arguments[2];
        switch (arguments[0]) {
            case "write":
                variables();
                log();
                schedulers();
                outage();
                break;
            case "read":
                readAgain();
                break;
            case "fetch":
                System.out.println("value: " + text(get(state().fetch("job")).value()));
                break;
            case "throw":
                Framework framework = new Framework();
                framework.mesos = new V1Mesos(framework, master);
                framework.subscribe(null);
                framework.throwsOnDisconnect = true;
                framework.mesos.reconnect();
                framework.expect("no such callback");
                break;
            default:
                throw new IllegalArgumentException(arguments[0]);
        }
    }

    private static State state() {
        return new ZooKeeperState(zookeeper, 10, SECONDS, "/chronos/state");
    }

    private static Log newLog() {
        return new Log(1, "unused", zookeeper, 10, SECONDS, "/aurora/log");
    }

    private static void variables() throws Exception {
        State state = state();
        Variable empty = get(state.fetch("job"));
        Variable rival = get(state.fetch("job"));
        equal(0, empty.value().length);
        equal(false, get(state.expunge(empty)));
        equal(List.of(), names(state));

        Future<Variable> stored = state.store(empty.mutate(bytes("one")));
        Variable one = stored.get();
        equal(List.of(true, false, false), List.of(stored.isDone(), stored.cancel(true), stored.isCancelled()));
        equal(null, get(state.store(rival.mutate(bytes("stale")))));
        // Operations run in order, so the fetch sees the store.
        state.store(one.mutate(bytes("two")));
        equal("two", text(get(state.fetch("job")).value()));
        equal(null, get(state.store(one)));
        equal(false, get(state.expunge(one)));

        String odd = "J_a b/\u00e9";
        get(state.store(get(state.fetch("large")).mutate(LARGE)));
        Variable other = get(state.store(get(state.fetch(odd))));
        equal(List.of(odd, "job", "large"), names(state));
        equal(true, get(state.expunge(other)));
        fails(ExecutionException.class, "at most", () -> get(state.store(empty.mutate(new byte[(4 << 20) + 1]))));

        equal(List.of(), names(new ZooKeeperState(zookeeper, 10, SECONDS, "/chronos/other", "digest", bytes("a:b"))));
        fails(IllegalArgumentException.class, "digest", () -> new ZooKeeperState(zookeeper, 1, SECONDS, "/", "sasl", LARGE));
        fails(IllegalArgumentException.class, "STOA_MESOS_MASTER", () -> new LevelDBState("/var/lib/state"));
    }

    private static void log() throws Exception {
        Log log = newLog();
        Log.Reader reader = new Log.Reader(log);
        equal(List.of(at(0), at(0)), List.of(reader.beginning(), reader.ending()));
        equal(List.of(), entries(reader, 0, 0));

        Log.Writer first = new Log.Writer(log, TIMEOUT_S, SECONDS, 1);
        equal(at(1), first.append(bytes("a"), TIMEOUT_S, SECONDS));
        equal(at(2), first.append(bytes("b"), TIMEOUT_S, SECONDS));
        Log.Writer second = new Log.Writer(newLog(), TIMEOUT_S, SECONDS, 1);
        fails(Log.WriterFailedException.class, "promise lost", () -> first.append(bytes("fenced"), TIMEOUT_S, SECONDS));
        fails(Log.WriterFailedException.class, "promise lost", () -> first.truncate(at(2), TIMEOUT_S, SECONDS));
        equal(at(3), second.append(LARGE, TIMEOUT_S, SECONDS));
        equal(at(4), second.truncate(at(2), TIMEOUT_S, SECONDS));

        equal(List.of(at(2), at(4)), List.of(reader.beginning(), reader.ending()));
        equal(List.of(), entries(reader, 4, 4));
        fails(Log.OperationFailedException.class, "truncated position", () -> entries(reader, 1, 2));
        fails(Log.OperationFailedException.class, "past end of log", () -> entries(reader, 4, 5));
    }

    private static void schedulers() throws Exception {
        Framework v1 = new Framework();
        v1.mesos = new V1Mesos(v1, master);
        v1.subscribe(null);
        v1.runTask();
        Protos.FrameworkID id = v1.id;
        v1.mesos.reconnect();
        v1.expect("disconnected");
        equal(id, v1.subscribe(id));
        v1.mesos.send(v1.call(Call.Type.TEARDOWN).build());
        v1.expect("disconnected");
        v1.expect("connected");
        v1.sendSubscribe(id);
        v1.event(Event.Type.ERROR);

        Framework v0 = new Framework();
        v0.mesos = new V0Mesos(v0, info("v0").build(), "zk://" + zookeeper + "/mesos");
        v0.subscribe(null);
        v0.runTask();
        v0.mesos.send(v0.call(Call.Type.TEARDOWN).build());

        Framework misconfigured = new Framework();
        misconfigured.mesos = new V1Mesos(misconfigured, "a b");
        equal(true, misconfigured.event(Event.Type.ERROR).getError().getMessage().contains("host:port"));
    }

    /** The test kills the server when the file `kill` appears, and starts it when `restart` appears. */
    private static void outage() throws Exception {
        State state = new LogState(zookeeper, 10, SECONDS, "/marathon", 1, "unused");
        Variable variable = get(state.fetch("app"));
        Log log = newLog();
        Log.Writer writer = new Log.Writer(log, TIMEOUT_S, SECONDS, 1);
        Framework v0 = new Framework();
        v0.mesos = new V0Mesos(v0, info("outage").build(), master);
        Protos.FrameworkID id = v0.subscribe(null);
        Files.createFile(Path.of("kill"));
        v0.expect("disconnected");

        Future<Variable> stored = state.store(variable.mutate(bytes("late")));
        fails(TimeoutException.class, "", () -> stored.get(50, MILLISECONDS));
        equal(false, stored.isDone());
        fails(TimeoutException.class, "", () -> new Log.Reader(log).read(at(2), at(2), 50, MILLISECONDS));
        Files.createFile(Path.of("restart"));
        equal(at(5), writer.append(bytes("c"), TIMEOUT_S, SECONDS));
        equal("late", text(get(stored).value()));
        equal(id, v0.subscribe(null));
    }

    /** Runs with STOA_MESOS_MASTER and without a ZooKeeper address. */
    private static void readAgain() throws Exception {
        State state = state();
        equal(List.of("job", "large"), names(state));
        equal("two", text(get(state.fetch("job")).value()));
        equal(true, Arrays.equals(LARGE, get(state.fetch("large")).value()));
        equal(List.of("app"), names(new LogState(zookeeper, 10, SECONDS, "/marathon/", 1, "other")));
        Log log = new Log(1, "other", zookeeper, 10, SECONDS, "/aurora/log", "digest", new byte[0]);
        equal(List.of("Position 2: b", "Position 3: large", "Position 5: c"), entries(new Log.Reader(log), 2, 5));

        State local = new LevelDBState("/var/lib/state");
        get(local.store(get(local.fetch("only here"))));
        equal(List.of("only here"), names(new LevelDBState("/var/lib/state")));
        equal(at(0), new Log.Reader(new Log(1, "/var/lib/log", Set.of())).ending());
    }

    private static Protos.FrameworkInfo.Builder info(String name) {
        String user = System.getProperty("user.name");
        return Protos.FrameworkInfo.newBuilder().setUser(user).setName(name).setFailoverTimeout(600);
    }

    /** A scheduler that queues its callbacks. */
    private static final class Framework implements Scheduler {
        private final BlockingQueue<Object> callbacks = new LinkedBlockingQueue<>();
        private volatile boolean throwsOnDisconnect;
        private Mesos mesos;
        private Protos.FrameworkID id;

        public void connected(Mesos mesos) {
            callbacks.add("connected");
        }

        public void disconnected(Mesos mesos) {
            if (throwsOnDisconnect) {
                throw new IllegalStateException("on purpose");
            }
            callbacks.add("disconnected");
        }

        public void received(Mesos mesos, Event event) {
            callbacks.add(event);
        }

        /** Skips callbacks until one matches. */
        Object next(Predicate<Object> wanted) throws Exception {
            List<Object> skipped = new ArrayList<>();
            long deadline = System.nanoTime() + SECONDS.toNanos(TIMEOUT_S);
            while (System.nanoTime() < deadline) {
                Object callback = callbacks.poll(1, SECONDS);
                if (callback != null && wanted.test(callback)) {
                    return callback;
                }
                skipped.add(callback);
            }
            throw new AssertionError("got only " + skipped);
        }

        void expect(String callback) throws Exception {
            next(callback::equals);
        }

        Event event(Event.Type type) throws Exception {
            return (Event) next(one -> one instanceof Event && ((Event) one).getType() == type);
        }

        Call.Builder call(Call.Type type) {
            return Call.newBuilder().setType(type).setFrameworkId(id);
        }

        void sendSubscribe(Protos.FrameworkID known) {
            Call.Builder call = Call.newBuilder().setType(Call.Type.SUBSCRIBE);
            Protos.FrameworkInfo.Builder info = info("v1");
            if (known != null) {
                call.setFrameworkId(known);
                info.setId(known);
            }
            mesos.send(call.setSubscribe(Call.Subscribe.newBuilder().setFrameworkInfo(info)).build());
        }

        /** Subscribes on every `connected` until that succeeds. */
        Protos.FrameworkID subscribe(Protos.FrameworkID known) throws Exception {
            while (true) {
                Object callback = next(one -> !one.equals("disconnected"));
                if (callback.equals("connected")) {
                    sendSubscribe(known);
                } else {
                    equal(Event.Type.SUBSCRIBED, ((Event) callback).getType());
                    id = ((Event) callback).getSubscribed().getFrameworkId();
                    return id;
                }
            }
        }

        /** The final update arrives only if the earlier ones were acknowledged. */
        void runTask() throws Exception {
            Protos.Offer offer = event(Event.Type.OFFERS).getOffers().getOffers(0);
            Protos.TaskInfo.Builder task = Protos.TaskInfo.newBuilder()
                    .setName("t")
                    .setTaskId(Protos.TaskID.newBuilder().setValue("t"))
                    .setAgentId(offer.getAgentId())
                    .addResources(scalar("cpus", 0.1))
                    .addResources(scalar("mem", 32))
                    .setCommand(Protos.CommandInfo.newBuilder().setValue("true"));
            Protos.Offer.Operation.Builder launch = Protos.Offer.Operation.newBuilder()
                    .setType(Protos.Offer.Operation.Type.LAUNCH)
                    .setLaunch(Protos.Offer.Operation.Launch.newBuilder().addTaskInfos(task));
            Call.Accept.Builder accept = Call.Accept.newBuilder().addOfferIds(offer.getId()).addOperations(launch);
            mesos.send(call(Call.Type.ACCEPT).setAccept(accept).build());
            Protos.TaskStatus status;
            do {
                status = event(Event.Type.UPDATE).getUpdate().getStatus();
                Call.Acknowledge.Builder acknowledge = Call.Acknowledge.newBuilder()
                        .setAgentId(status.getAgentId())
                        .setTaskId(status.getTaskId())
                        .setUuid(status.getUuid());
                mesos.send(call(Call.Type.ACKNOWLEDGE).setAcknowledge(acknowledge).build());
            } while (Set.of(Protos.TaskState.TASK_STARTING, Protos.TaskState.TASK_RUNNING).contains(status.getState()));
            equal(Protos.TaskState.TASK_FINISHED, status.getState());
        }
    }

    private static Protos.Resource.Builder scalar(String name, double value) {
        Protos.Value.Scalar.Builder amount = Protos.Value.Scalar.newBuilder().setValue(value);
        return Protos.Resource.newBuilder().setName(name).setType(Protos.Value.Type.SCALAR).setScalar(amount);
    }

    private static List<String> entries(Log.Reader reader, long from, long to) throws Exception {
        List<String> found = new ArrayList<>();
        for (Log.Entry entry : reader.read(at(from), at(to), TIMEOUT_S, SECONDS)) {
            found.add(entry.position + ": " + (Arrays.equals(LARGE, entry.data) ? "large" : text(entry.data)));
        }
        return found;
    }

    private static List<String> names(State state) throws Exception {
        List<String> names = new ArrayList<>();
        get(state.names()).forEachRemaining(names::add);
        return names;
    }

    private static Log.Position at(long value) {
        return new Log.Position(value);
    }

    private static <T> T get(Future<T> future) throws Exception {
        return future.get(TIMEOUT_S, SECONDS);
    }

    private static byte[] bytes(String text) {
        return text.getBytes();
    }

    private static String text(byte[] bytes) {
        return new String(bytes);
    }

    private static void equal(Object expected, Object found) {
        if (!Objects.equals(expected, found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }

    private static void fails(Class<?> type, String message, Callable<?> action) {
        try {
            action.call();
        } catch (Exception error) {
            if (type.isInstance(error) && error.getMessage().contains(message)) {
                return;
            }
            throw new AssertionError("expected " + type + " with " + message, error);
        }
        throw new AssertionError("expected " + type);
    }
}
