package metastore.flink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.File;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import metastore.flink.Proxy.Fault;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.persistence.PossibleInconsistentStateException;
import org.apache.flink.runtime.persistence.StateHandleStore.AlreadyExistException;
import org.apache.flink.runtime.persistence.StateHandleStore.NotExistException;
import org.apache.flink.runtime.persistence.StringResourceVersion;
import org.apache.flink.util.function.ThrowingConsumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The terms here have no watch and a long lease, so only the store can tell them that they are over. */
class FencingTest {
    @TempDir File files;
    private Proxy proxy;
    private Store store;
    private Store direct;
    private Term term;

    @BeforeEach
    void start() throws Exception {
        Configuration configuration = Replica.shared().configuration();
        configuration.setString(Settings.LEASE.key(), "2 min");
        direct = Store.connect(new Settings(configuration));
        proxy = new Proxy(Replica.shared().endpoint);
        configuration.setString(Settings.ENDPOINTS.key(), proxy.endpoint);
        store = Store.connect(new Settings(configuration));
        term = elect();
    }

    @AfterEach
    void stop() {
        proxy.close();
    }

    @Test
    void noWriteOfADeposedLeaderIsApplied() throws Exception {
        handles(term).addAndLock("a", "first");
        counter(term).setCount(7);
        List<ThrowingConsumer<Term, Exception>> writes = List.of(
                old -> handles(old).addAndLock("b", "late"),
                old -> handles(old).replace("a", handles(old).exists("a"), "late"),
                old -> handles(old).releaseAndTryRemove("a"),
                old -> handles(old).releaseAndTryRemove("gone"),
                old -> handles(old).clearEntries(),
                old -> counter(old).getAndIncrement(),
                old -> counter(old).shutdown(JobStatus.CANCELED).get(),
                old -> old.writeWithRestAddress(Json.delete(store.keys.root()), "http://deposed"));
        for (ThrowingConsumer<Term, Exception> write : writes) {
            Term deposed = term;
            depose();
            term = elect();
            long revision = direct.read(store.keys.leader()).revision;
            assertThat(deposed.isActive()).isTrue();
            assertThatThrownBy(() -> write.accept(deposed)).hasMessageContaining("only the leader may write");
            assertThat(direct.read(store.keys.leader()).revision).isEqualTo(revision);
            assertThat(files.list()).hasSize(1);
        }
        assertThat(handles(term).getAndLock("a").retrieveState()).isEqualTo("first");
        assertThat(counter(term).getAndIncrement()).isEqualTo(7);
    }

    @Test
    void aLostResponseIsResolved() throws Exception {
        HandleStore<String> handles = handles(term);
        proxy.once("kv/txn", Fault.LOSE_RESPONSE);
        assertThat(handles.addAndLock("a", "first").retrieveState()).isEqualTo("first");
        proxy.once("kv/txn", Fault.LOSE_RESPONSE);
        handles.replace("a", handles.exists("a"), "second");
        assertThat(handles.getAndLock("a").retrieveState()).isEqualTo("second");
        assertThat(files.list()).hasSize(1);
        proxy.once("kv/txn", Fault.LOSE_RESPONSE);
        assertThat(counter(term).getAndIncrement()).isEqualTo(1);
        assertThat(counter(term).getAndIncrement()).isEqualTo(2);
    }

    @Test
    void anUnresolvedWriteIsReportedAndKeepsItsFile() throws Exception {
        AtomicBoolean isRetry = new AtomicBoolean();
        proxy.rule = route -> {
            if (!isRetry.getAndSet(true)) {
                return Fault.LOSE_RESPONSE;
            }
            depose();
            proxy.rule = any -> Fault.NONE;
            return Fault.NONE;
        };
        assertThatThrownBy(() -> handles(term).addAndLock("a", "first")).isInstanceOf(PossibleInconsistentStateException.class);
        assertThat(handles(elect()).getAndLock("a").retrieveState()).isEqualTo("first");
    }

    @Test
    void aDelayedRequestCannotUndoLaterWrites() throws Exception {
        HandleStore<String> handles = handles(term);
        IdCounter counter = counter(term);
        proxy.once("kv/txn", Fault.DELAY_REQUEST);
        handles.addAndLock("a", "subsumed");
        handles.releaseAndTryRemove("a");
        proxy.once("kv/txn", Fault.DELAY_REQUEST);
        counter.getAndIncrement();
        counter.getAndIncrement();
        assertThat(proxy.deliver()).isEqualTo(2);
        assertThat(handles.getAllHandles()).isEmpty();
        assertThat(counter(term).get()).isEqualTo(3);
    }

    @Test
    void aRejectedWriteLeavesNoFile() throws Exception {
        HandleStore<String> handles = handles(term);
        handles.addAndLock("a", "first");
        StringResourceVersion first = handles.exists("a");
        handles.replace("a", first, "second");
        assertThatThrownBy(() -> handles.addAndLock("a", "again")).isInstanceOf(AlreadyExistException.class);
        assertThatThrownBy(() -> handles.replace("a", first, "stale")).hasMessageContaining("has changed");
        assertThatThrownBy(() -> handles.replace("b", first, "none")).isInstanceOf(NotExistException.class);
        assertThat(files.list()).hasSize(1);
    }

    @Test
    void aDamagedOrNewerPointerIsNotSkipped() throws Exception {
        handles(term).addAndLock("a", "first");
        term.write(Json.put(store.keys.plans() + "b", Json.record().put("v", 2).put("path", "/x").put("bytes", 1), 0));
        assertThatThrownBy(() -> handles(term).getAllAndLock()).hasMessageContaining("plans/b is damaged, or from a newer");
    }

    private Term elect() throws Exception {
        Term elected = new Term(store, direct.call("lease/grant", Json.object().put("TTL", 120)).path("ID").asLong());
        assertThat(elected.win(System.nanoTime())).isTrue();
        return elected;
    }

    private void depose() throws Exception {
        direct.call("lease/revoke", Json.object().put("ID", term.lease));
    }

    private HandleStore<String> handles(Term of) {
        return new HandleStore<>(store, () -> of, store.keys.plans(), new Path(files.toURI()), "plan", plan -> List.of());
    }

    private IdCounter counter(Term of) {
        return new IdCounter(store, of, store.keys.root() + "counter");
    }
}
