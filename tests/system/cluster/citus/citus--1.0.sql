-- Signatures and errors match Citus 13. The stand-in changes no tables on other nodes and has no shards.
-- citus_run_on_group() replaces a statement on a distributed table.
SET LOCAL allow_system_table_mods = on;

CREATE TYPE pg_catalog.noderole AS ENUM ('primary', 'secondary', 'unavailable');
CREATE SEQUENCE pg_catalog.pg_dist_node_nodeid_seq;
CREATE TABLE pg_catalog.pg_dist_node (
    nodeid int PRIMARY KEY DEFAULT nextval('pg_catalog.pg_dist_node_nodeid_seq'),
    groupid int NOT NULL,
    nodename text NOT NULL,
    nodeport int NOT NULL,
    hasmetadata bool NOT NULL DEFAULT true,
    isactive bool NOT NULL DEFAULT true,
    noderole pg_catalog.noderole NOT NULL,
    nodecluster name NOT NULL DEFAULT 'default',
    metadatasynced bool NOT NULL DEFAULT true,
    UNIQUE (nodename, nodeport)
);
CREATE TABLE pg_catalog.pg_dist_authinfo (nodeid int, rolename name, authinfo text, PRIMARY KEY (rolename, nodeid));

CREATE FUNCTION pg_catalog.citus_add_node(
    nodename text, nodeport int, groupid int DEFAULT -1, noderole noderole DEFAULT 'primary', nodecluster name DEFAULT 'default')
RETURNS int LANGUAGE sql AS $$
    INSERT INTO pg_dist_node (groupid, nodename, nodeport, noderole, nodecluster) VALUES ($3, $1, $2, $4, $5) RETURNING nodeid
$$;

CREATE FUNCTION pg_catalog.citus_set_coordinator_host(
    host text, port int DEFAULT 5432, node_role noderole DEFAULT 'primary', node_cluster name DEFAULT 'default')
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE pg_dist_node SET nodename = host, nodeport = port WHERE groupid = 0 AND noderole = node_role;
    IF NOT FOUND THEN
        PERFORM citus_add_node(host, port, 0, node_role, node_cluster);
    END IF;
END $$;

CREATE FUNCTION pg_catalog.citus_remove_node(name text, port int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM pg_dist_node WHERE nodename = name AND nodeport = port;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'node at "%:%" does not exist', name, port;
    END IF;
END $$;

CREATE FUNCTION pg_catalog.citus_update_node(
    node_id int, new_node_name text, new_node_port int, force bool DEFAULT false, lock_cooldown int DEFAULT 10000)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_dist_node WHERE (nodename, nodeport) = (new_node_name, new_node_port) AND nodeid <> node_id) THEN
        RAISE EXCEPTION 'there is already another node with the specified hostname and port'
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
    UPDATE pg_dist_node SET nodename = new_node_name, nodeport = new_node_port WHERE nodeid = node_id;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'node % not found', node_id USING ERRCODE = 'no_data_found';
    END IF;
END $$;

-- As in Citus, a statement blocks a change of the node's address and waits for one in progress.
CREATE FUNCTION pg_catalog.citus_run_on_group(which int, statement text, password text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    node pg_dist_node;
BEGIN
    SELECT * INTO STRICT node FROM pg_dist_node WHERE groupid = which AND noderole = 'primary' FOR SHARE;
    RETURN public.dblink_exec(
        format('host=%s port=%s dbname=postgres user=postgres password=%s', node.nodename, node.nodeport, password), statement);
END $$;
