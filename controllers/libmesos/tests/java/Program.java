package org.apache.mesos;

import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.List;

/** A framework and an executor that print what they hear. Below are the classes of Mesos, as far as the library touches them. */
final class Program implements Scheduler, Executor {
    private final String habit;

    private Program(String habit) {
        this.habit = habit;
    }

    public static void main(String[] arguments) {
        MesosNativeLibrary.load(arguments[0]);
        String habit = arguments[1];
        Program program = new Program(habit);
        Protos.Status status;
        if (habit.equals("executor")) {
            MesosExecutorDriver driver = new MesosExecutorDriver(program);
            driver.start();
            status = driver.join();
        } else {
            Protos.FrameworkInfo info = new Protos.FrameworkInfo(new byte[] {0x12, 1, 'n'});
            MesosSchedulerDriver driver = new MesosSchedulerDriver(program, info, arguments[2]);
            driver.start();
            if (habit.equals("leave")) {
                return;
            }
            status = driver.join();
        }
        System.out.println(status);
    }

    private void say(String method, Object... arguments) {
        System.out.println(method + " " + Arrays.toString(arguments));
        if (habit.equals("throw")) {
            throw new IllegalStateException("on purpose");
        }
    }

    // A scheduler.

    public void registered(SchedulerDriver driver, Protos.FrameworkID id, Protos.MasterInfo master) {
        say("registered", id, Thread.currentThread().isDaemon(), Thread.currentThread().getContextClassLoader() != null);
    }

    public void reregistered(SchedulerDriver driver, Protos.MasterInfo master) {
        say("reregistered");
    }

    public void disconnected(SchedulerDriver driver) {
        say("disconnected");
    }

    public void resourceOffers(SchedulerDriver driver, List<Protos.Offer> offers) {
        say("resourceOffers", offers.size());
        Protos.TaskInfo task = new Protos.TaskInfo(new byte[] {0x12, 3, 0x0a, 1, 't'});
        Collection<Protos.OfferID> ids = Collections.singleton(new Protos.OfferID(new byte[] {0x0a, 1, 'o'}));
        ((MesosSchedulerDriver) driver).launchTasks(ids, Collections.singleton(task), null);
    }

    public void statusUpdate(SchedulerDriver driver, Protos.TaskStatus status) {
        say("statusUpdate");
    }

    public void frameworkMessage(SchedulerDriver driver, Protos.ExecutorID executor, Protos.SlaveID agent, byte[] data) {
        say("frameworkMessage", executor, agent, new String(data));
    }

    public void executorLost(SchedulerDriver driver, Protos.ExecutorID executor, Protos.SlaveID agent, int status) {
        say("executorLost", executor, agent, status);
        ((MesosSchedulerDriver) driver).stop(false);
    }

    public void error(SchedulerDriver driver, String message) {
        say("error", message);
    }

    // An executor.

    public void registered(ExecutorDriver driver, Protos.ExecutorInfo me, Protos.FrameworkInfo framework, Protos.SlaveInfo agent) {
        say("registered", agent);
    }

    public void launchTask(ExecutorDriver driver, Protos.TaskInfo task) {
        say("launchTask");
        ((MesosExecutorDriver) driver).sendStatusUpdate(new Protos.TaskStatus(new byte[] {0x0a, 3, 0x0a, 1, 't', 0x10, 2}));
        ((MesosExecutorDriver) driver).sendFrameworkMessage("done".getBytes());
    }

    public void shutdown(ExecutorDriver driver) {
        say("shutdown");
        ((MesosExecutorDriver) driver).stop();
    }
}

class MesosNativeLibrary {
    private static boolean loaded = false;

    static native Version _version();

    static void load(String path) {
        System.load(path);
        Version version = _version();
        System.out.println(loaded + " " + version.major + "." + version.minor + "." + version.patch);
    }

    static class Version {
        final long major;
        final long minor;
        final long patch;

        Version(long major, long minor, long patch) {
            this.major = major;
            this.minor = minor;
            this.patch = patch;
        }
    }
}

class MesosSchedulerDriver implements SchedulerDriver {
    private final Scheduler scheduler;
    private final Protos.FrameworkInfo framework;
    private final String master;
    private long __scheduler;
    private long __driver;

    MesosSchedulerDriver(Scheduler scheduler, Protos.FrameworkInfo framework, String master) {
        this.scheduler = scheduler;
        this.framework = framework;
        this.master = master;
        initialize();
    }

    protected native void initialize();

    public native Protos.Status start();

    public native Protos.Status stop(boolean failover);

    public native Protos.Status join();

    public native Protos.Status launchTasks(
            Collection<Protos.OfferID> offers, Collection<Protos.TaskInfo> tasks, Protos.Filters filters);

    public native Protos.Status launchTasks(
            Protos.OfferID offer, Collection<Protos.TaskInfo> tasks, Protos.Filters filters);
}

class MesosExecutorDriver implements ExecutorDriver {
    private final Executor executor;
    private long __executor;
    private long __driver;

    MesosExecutorDriver(Executor executor) {
        this.executor = executor;
        initialize();
    }

    protected native void initialize();

    public native Protos.Status start();

    public native Protos.Status stop();

    public native Protos.Status join();

    public native Protos.Status sendStatusUpdate(Protos.TaskStatus status);

    public native Protos.Status sendFrameworkMessage(byte[] data);
}

interface SchedulerDriver {}

interface ExecutorDriver {}

interface Scheduler {}

interface Executor {}

/** Messages, each as its bytes. */
class Protos {
    enum Status {
        DRIVER_NOT_STARTED,
        DRIVER_RUNNING,
        DRIVER_ABORTED,
        DRIVER_STOPPED;

        static Status valueOf(int number) {
            return values()[number - 1];
        }
    }

    static class Message {
        private final byte[] bytes;

        Message(byte[] bytes) {
            this.bytes = bytes;
        }

        public byte[] toByteArray() {
            return bytes;
        }

        /** The value of an id. */
        public String toString() {
            return new String(bytes, 2, bytes.length - 2);
        }
    }

    static class ExecutorID extends Message {
        ExecutorID(byte[] bytes) { super(bytes); }
        static ExecutorID parseFrom(byte[] bytes) { return new ExecutorID(bytes); }
    }

    static class ExecutorInfo extends Message {
        ExecutorInfo(byte[] bytes) { super(bytes); }
        static ExecutorInfo parseFrom(byte[] bytes) { return new ExecutorInfo(bytes); }
    }

    static class Filters extends Message {
        Filters(byte[] bytes) { super(bytes); }
    }

    static class FrameworkID extends Message {
        FrameworkID(byte[] bytes) { super(bytes); }
        static FrameworkID parseFrom(byte[] bytes) { return new FrameworkID(bytes); }
    }

    static class FrameworkInfo extends Message {
        FrameworkInfo(byte[] bytes) { super(bytes); }
        static FrameworkInfo parseFrom(byte[] bytes) { return new FrameworkInfo(bytes); }
    }

    static class MasterInfo extends Message {
        MasterInfo(byte[] bytes) { super(bytes); }
        static MasterInfo parseFrom(byte[] bytes) { return new MasterInfo(bytes); }
    }

    static class Offer extends Message {
        Offer(byte[] bytes) { super(bytes); }
        static Offer parseFrom(byte[] bytes) { return new Offer(bytes); }
    }

    static class OfferID extends Message {
        OfferID(byte[] bytes) { super(bytes); }
    }

    static class SlaveID extends Message {
        SlaveID(byte[] bytes) { super(bytes); }
        static SlaveID parseFrom(byte[] bytes) { return new SlaveID(bytes); }
    }

    static class SlaveInfo extends Message {
        SlaveInfo(byte[] bytes) { super(bytes); }
        static SlaveInfo parseFrom(byte[] bytes) { return new SlaveInfo(bytes); }
    }

    static class TaskInfo extends Message {
        TaskInfo(byte[] bytes) { super(bytes); }
        static TaskInfo parseFrom(byte[] bytes) { return new TaskInfo(bytes); }
    }

    static class TaskStatus extends Message {
        TaskStatus(byte[] bytes) { super(bytes); }
        static TaskStatus parseFrom(byte[] bytes) { return new TaskStatus(bytes); }
    }
}
